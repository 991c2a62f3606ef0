"""What is told of a comparison: it fits into one message between the gateways, whatever the keys hold."""

import json

import pytest

from flask_hsmx_cluster.core.rpc.client import MAX_MESSAGE
from flask_hsmx_cluster.replication.events import derive_events
from flask_hsmx_cluster.replication.verify.comparison import TableResult, VerifyResult
from flask_hsmx_cluster.replication.verify.verify_task import serialize_result


@pytest.mark.slow
def test_result_with_many_differing_tables_fits_into_a_message() -> None:
    keys = tuple((f"{number:04}" + "\U0001f600" * 500, "é" * 500) for number in range(1000))
    tables = tuple(TableResult(f"public.t{n}", 1000, ("a", "b"), keys, False, 0) for n in range(300))
    result = serialize_result(VerifyResult(tables, 1.0))
    assert len(json.dumps(result)) < MAX_MESSAGE / 2
    assert result["tables"][0]["differing"][0][0].startswith("0000")
    assert len(result["tables"][0]["differing"]) > 5
    looks = [
        {"following": {"error": ""} | dict.fromkeys(("under_way", "total"), 0), "verify": each}
        for each in ({}, {"ended_at": "2030", "result": result})
    ]
    (event,) = derive_events(looks[0], looks[1], "gw-b")
    assert len(event.evidence) == 21
    assert event.evidence[-1] == "More tables: 280"
    assert event.evidence[-2] == "public.t19: rows that differ: 1,000"
    assert sum(map(len, event.evidence)) < 10_000
    assert all(table["differing_rows"] == 1000 and not table["equal"] for table in result["tables"])


def test_rows_that_could_not_be_compared_are_neither_equal_nor_different() -> None:
    tables = (TableResult("a"), TableResult("b", unsettled=1), TableResult("c", problem="It is locked."))
    result = serialize_result(VerifyResult(tables, 1.0))
    assert (result["equal"], result["verdict"]) == (False, "unknown")
    assert [table["verdict"] for table in result["tables"]] == ["equal", "unknown", "unknown"]
    following = {"error": "", "under_way": False, "total": 0}
    ended = {"following": following, "verify": {"ended_at": "2030", "result": result}}
    (event,) = derive_events({"following": following}, ended, "gw-b")
    assert (event.kind, event.severity, event.evidence[-1]) == ("verify_undecided", "info", "c: It is locked.")
