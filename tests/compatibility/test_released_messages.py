"""The messages that the last release exchanged in the lab fit today's declarations, and are written back alike.

``python -m tests.compatibility.recorder`` has recorded them.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from sample_app.lab.privileges import REPOSITORY

from .installation import extract_last_release, read_last_release
from .messages import Message, get_name, write_back
from .releases import read_messages

RECORDED = read_messages()
#: The sender adds this key to a message that has texts, and the receiver turns it into translatable ones.
TRANSLATION_KEYS = "sentences"
#: The fields that the last release sends and this version ignores, such as ``"peer uplink": {"reply.fit"}``.
IGNORED: dict[str, set[str]] = {
    "peer files_changed": {"arguments.shares_uploads"},
    "peer files_state": {"arguments.shares_uploads", "reply.shares_uploads"},
}


def list_lost_fields(recorded: Any, written: Any, path: str = "") -> Iterator[str]:
    """Yield the path of each recorded value that is missing or changed. A dataclass also writes its newer fields."""
    if isinstance(recorded, dict) and isinstance(written, dict):
        for key in recorded.keys() - {TRANSLATION_KEYS}:
            inner = f"{path}.{key}".removeprefix(".")
            yield from list_lost_fields(recorded[key], written[key], inner) if key in written else [inner]
    elif isinstance(recorded, list) and isinstance(written, list) and len(recorded) == len(written):
        for items in zip(recorded, written, strict=True):
            yield from list_lost_fields(*items, f"{path}[]")
    elif recorded != written:
        yield f"{path} (changed)"


@pytest.mark.parametrize("name", sorted({*map(get_name, RECORDED), *IGNORED}))
def test_message_of_the_last_release_loses_only_the_ignored_fields(name: str) -> None:
    lost: set[str] = set()
    for message in RECORDED:
        if get_name(message) == name:
            written = write_back(message)
            assert written["arguments"].keys() <= message["arguments"].keys()
            lost.update(list_lost_fields(message, written))
    assert lost == IGNORED.get(name, set())


@pytest.mark.slow
def test_the_last_release_accepts_what_this_version_writes_back(tmp_path: Path) -> None:
    """So it requires none of the ignored fields. A field is no longer required in one release, and goes in the next."""
    without_required_field = {"channel": "peer", "verb": "maintenance", "arguments": {}, "reply": {}}
    refused = subprocess.check_output(
        [sys.executable, "-m", "tests.compatibility.messages"],
        input=json.dumps([*map(write_back, RECORDED), without_required_field]),
        cwd=extract_last_release(tmp_path),
        env={**os.environ, "PYTHONPATH": str(REPOSITORY)},
        text=True,
    )
    assert refused.splitlines() == [
        f"{read_last_release()} refuses peer maintenance: maintenance needs the argument left_s."
    ]


@pytest.mark.parametrize(
    "written, lost",
    [
        ({"reply": {"ports": [{"up": True, "newer": 1}]}}, []),
        ({"reply": {"ports": [{}]}}, ["reply.ports[].up"]),
        ({"reply": {"ports": [{"up": False}]}}, ["reply.ports[].up (changed)"]),
        ({"reply": {"ports": []}}, ["reply.ports (changed)"]),
    ],
)
def test_a_changed_field_does_not_pass_for_an_ignored_one(written: Message, lost: list[str]) -> None:
    assert list(list_lost_fields({"reply": {"ports": [{"up": True}]}}, written)) == lost
