"""Replacing the other gateway is advised only when that gives up nothing, and it is unlikely to return."""

import pytest

from flask_hsmx_cluster.status.next_step import REPLACE_DELAY_S, next_step

NODE = {"name": "a", "role": "active", "phase": "leading", "phase_text": "", "since_s": 1, "maintenance_left_s": None}
COMMON = {"paths": [], "virtual_ips": [{"port": "lan0", "reading": "held"}]}


def make_alarm(key, severity, since_s=1):
    return {"key": key, "severity": severity, "since_s": since_s, "text": "", "remedy": ""}


def silent_peer(silent_s, *keys, quarantined=0):
    ages = {"peer": silent_s} if silent_s else {}
    return {
        "cluster": {},
        **COMMON,
        "node": NODE,
        "peer": {"id": "b", "name": "b", "role": "unknown", "maintenance": False},
        "readiness": {"ready": False, "reasons": [], "proofs": []},
        "alarms": [make_alarm(key, "critical", age) for key, age in (ages | dict.fromkeys(keys, 1)).items()],
        "data": {"quarantine": [{"node": "a", "waiting": 5}, {"node": "b", "waiting": quarantined}]},
    }


@pytest.mark.parametrize(
    ("status", "step"),
    [
        (silent_peer(0), "repair"),
        (silent_peer(REPLACE_DELAY_S - 1), "repair"),
        (silent_peer(REPLACE_DELAY_S), "replace"),
        (silent_peer(REPLACE_DELAY_S, "stale"), "repair"),
        (silent_peer(REPLACE_DELAY_S, "stale_wait"), "repair"),
        (silent_peer(REPLACE_DELAY_S, "data_differs"), "repair"),
        (silent_peer(REPLACE_DELAY_S, quarantined=1), "repair"),
        (silent_peer(REPLACE_DELAY_S, "degraded", "wal_kept"), "replace"),
        (silent_peer(REPLACE_DELAY_S) | {"node": NODE | {"role": "passive", "phase": "listening"}}, "repair"),
    ],
)
def test_replacing_the_peer_is_advised_only_if_it_is_long_unreachable_and_no_data_is_lost(status, step):
    assert next_step(status) == step


@pytest.mark.parametrize(
    ("key", "step"), [("carrier_lan0", "repair"), ("database_lost", "data"), ("conflict_lan0", "settings")]
)
def test_a_gateway_with_a_critical_fault_does_not_advise_to_replace_the_other_one(key, step):
    assert next_step(silent_peer(REPLACE_DELAY_S, key)) == step


def test_replacing_the_peer_is_not_advised_during_maintenance():
    status = silent_peer(10 * REPLACE_DELAY_S)
    assert next_step(status | {"renewal": {"kind": "certificate"}}) == "certificates"
    assert next_step(status | {"peer": status["peer"] | {"maintenance": True}}) == "events"


@pytest.mark.parametrize(
    ("key", "severity", "step"), [("path_backup", "warning", "links"), ("clone", "critical", "events")]
)
def test_neither_failover_nor_leaving_is_advised_during_an_alarm(key, severity, step):
    status = {
        "cluster": {"conflict": False},
        **COMMON,
        "node": NODE,
        "peer": {"name": "b", "role": "passive", "maintenance": False},
        "paths": [],
        "alarms": [make_alarm(key, severity)],
        "data": None,
        "readiness": {"ready": True},
    }
    assert next_step(status) == step
