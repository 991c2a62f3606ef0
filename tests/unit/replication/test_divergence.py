"""Whose rows count when a gateway returns."""

from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.node.newest_data import Rows
from flask_hsmx_cluster.replication.in_agent.divergence import DivergenceCheck

WROTE = {"has_own_writes": True}
WROTE_BULK = {**WROTE, "only_bulk": True}
WAITS = {"awaits": True}


def build(facts, rpc=None):
    database = {"lsn": "0/1", "bulk_lsn": "0/1", "may_be_newest": True, "has_served": True, "is_whole": True}
    database |= {"has_own_writes": False, "has_gone_back": False, **facts}
    heartbeat = SimpleNamespace(awaits_peer_data=lambda: facts.get("awaits", False))
    core = SimpleNamespace(cluster=None, config=None, store=None, heartbeat=heartbeat, rpc=rpc, wake=None, managers=[])
    return DivergenceCheck(core, SimpleNamespace(shared=True, send=lambda _request: database))


@pytest.mark.parametrize(
    ("returning", "active", "rows"),
    [
        ({}, WAITS, Rows.SAME),
        ({"is_delivered": True}, WROTE, Rows.DELIVERED),
        (WROTE, {}, Rows.NEWER),
        (WROTE, WROTE, Rows.OUTDATED),
        pytest.param(WROTE, WROTE | WAITS, Rows.NEWER, id="an earlier term's leftovers do not outweigh sales"),
        (WROTE_BULK, WAITS, Rows.NEWER_IN_BULK),
        (WROTE_BULK, WROTE | WAITS, Rows.OUTDATED),
        pytest.param({}, WAITS | {"is_whole": False}, Rows.NEWER, id="the active gateway's resync is unfinished"),
        (WROTE | {"may_be_newest": False}, WAITS, Rows.NEWER),
        (WROTE | {"may_be_newest": False}, {}, Rows.OUTDATED),
        pytest.param(WROTE | {"may_be_newest": False, "has_served": False}, WAITS, Rows.OUTDATED, id="lost rows"),
        (WROTE | {"has_gone_back": True}, WAITS, Rows.OUTDATED),
    ],
)
def test_rows_of_a_returning_gateway(returning, active, rows):
    assert build(returning, SimpleNamespace(send=build(active).answer)).compare() is rows
