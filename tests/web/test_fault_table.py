"""Statuses recorded from the lab's faults produce the page texts that the manual's fault table lists."""

import json
import re
from typing import Any

import pytest

from flask_hsmx_cluster.core.health.verdict import HEADLINES, judge
from flask_hsmx_cluster.status.alarm_causes import assign_root_causes
from flask_hsmx_cluster.status.next_step import next_step

from ..support.fault_table import RECORDINGS, Row, read_rows
from .conftest import PREFIX
from .pages import find_texts, primary_buttons
from .real_agent import RealAgent

STATUSES = {status.pop("row"): status for status in map(json.loads, RECORDINGS.read_text().splitlines())}
#: Some recordings lack this section.
NOT_READY = {"ready": False, "reasons": [], "proofs": []}


def replay(base: Any, row: Row) -> Any:
    status = base | {"readiness": NOT_READY} | STATUSES[str(row)]
    status["alarms"] = assign_root_causes(status["alarms"], status)
    status["verdict"] = judge(status)
    status["next_step"] = next_step(status)
    return status


def test_gateways_that_hear_each_other_name_the_same_cause(paired: RealAgent) -> None:
    base = paired.status()
    causes: dict[str, list[str]] = {}
    for row in read_rows():
        status = replay(base, row)
        if status["peer"]["role"] != "unknown":
            # Each gateway measures its own loss.
            causes.setdefault(row.fault, []).append(re.sub(r"\d+ %", "", status["verdict"]["cause"]))
    assert causes
    assert [fault for fault, (on_a, on_b) in causes.items() if on_a != on_b] == []


@pytest.mark.slow
@pytest.mark.parametrize("row", read_rows(), ids=str)
def test_status_texts_for_each_fault_match_the_table_of_expected_texts(
    client: Any, paired: RealAgent, row: Row
) -> None:
    status = replay(paired.status(), row)
    assert not row.find_differences(status)

    paired.dictate(status=status)
    page = client.get(PREFIX + "/").text
    assert find_texts(r"<h1.*?>(.*?)</h1>", page) == [HEADLINES[row.verdict]]
    assert [button.removesuffix(" …") for button in primary_buttons(client)] == [row.button]
    alarm_keys = set(re.findall(r'class="hsmx-alarm [^>]*data-key="(.*?)"', page))
    folded = set(re.findall(r'<li data-key="(.*?)"', page))
    assert alarm_keys == {alarm["key"] for alarm in status["alarms"]} - folded
    assert {key.removeprefix("peer_") for key in folded} >= set(row.folded)
