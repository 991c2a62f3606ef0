"""State files that earlier versions have written are read without loss."""

import json
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux.clock import Moment
from flask_hsmx_cluster.core.values import read, write
from flask_hsmx_cluster.notify.message import MAX_TEXT_LENGTH, Notice
from flask_hsmx_cluster.notify.state import FILE_NAME, StateFile

#: A notice as version 0.1 stores it: without ``user``.
NOTICE = {
    "kind": "raised",
    "ident": "disk@a",
    "key": "disk",
    "gateway": "gateway-a",
    "severity": "warning",
    "text": "The disk is nearly full.",
    "remedy": "",
    "at": "2026-01-01T00:00:00+00:00",
    "times": 1,
    "id": "",
}


def load_target(directory: Path, notice: dict[str, Any], age_s: float = 1.5, **newer_keys: object) -> StateFile:
    """Write a state file with one target in the format of version 0.1, and load it."""
    history = [{"news": notice, "age_s": age_s, "open": True, "again": 2}]
    target = {"said": history, "waiting": [notice], "dropped": 3, **newer_keys}
    data = {"at": asdict(Moment.after()), "seen": 7, "voices": {"night": target}}
    (directory / FILE_NAME).write_text(json.dumps(data))
    return StateFile.load(str(directory))


@pytest.mark.parametrize("age_s", [0, 12, 12.5])
def test_a_state_file_of_version_0_1_is_read_completely(tmp_path: Path, age_s: float) -> None:
    state_file = load_target(tmp_path, NOTICE, age_s)
    target = state_file.targets["night"]
    assert state_file.last_event_id == 7
    assert [write(notice) for notice in target.waiting] == [{**NOTICE, "user": ""}]
    assert target.dropped == 3
    assert target.present == {"disk@a"}
    assert target.histories["disk@a"].recurrences == 2


def test_state_file_of_version_0_2_loads_with_its_warning_and_deferred_messages(tmp_path: Path) -> None:
    notice = {**NOTICE, "user": "anna"}
    deferral = {"news": [notice], "recipients": ["night@example.com"], "attempts": 1}
    target = load_target(tmp_path, notice, flaw="x" * 5000, put_off=[deferral]).targets["night"]
    (message,) = target.deferred
    assert target.warning == "x" * 5000
    assert message.news == (read(Notice, notice),)
    assert message.recipients == ("night@example.com",)
    assert message.attempts == 1


def test_state_file_of_version_0_9_loads_with_its_incidents(tmp_path: Path) -> None:
    incident = {"news": {**NOTICE, "user": ""}, "age_s": 4.0, "open": True, "again": 0}
    target = load_target(tmp_path, NOTICE, incidents=[incident], unshared=["disk@a"]).targets["night"]
    assert target.incidents.keys() == target.unshared == {"disk@a"}


def test_an_overlong_stored_text_is_shortened_instead_of_refused(tmp_path: Path) -> None:
    target = load_target(tmp_path, {**NOTICE, "text": "x" * 5000}).targets["night"]
    assert target.waiting[0].text == "x" * MAX_TEXT_LENGTH
