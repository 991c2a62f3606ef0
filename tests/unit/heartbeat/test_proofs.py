"""The readiness checks that follow from the heartbeats."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Path, Plan, Role, Start, Timing
from flask_hsmx_cluster.core.heartbeat.proofs import list_pair_readiness_checks

NOW = 1000.0


@pytest.mark.parametrize(
    ("heard_at", "states"),
    [(NOW, []), (NOW - 10, ["unknown"]), (None, [])],
    ids=["heard", "wrong VLAN", "always isolated"],
)
def test_failover_readiness_is_outdated_when_guest_network_heartbeats_stop(
    heard_at: float | None, states: list[str]
) -> None:
    paths = Path("sync", "sync", "sync0", True), Path("service", "service", "lan0")
    core = Core(Plan("a" * 32, "b" * 32, "gw-b", paths, ("lan0",), ("10.0.0.100",), Timing()), Start(hold_s=3), 0.0)
    core.health.causes.clear()
    core.ports["lan0"].set_carrier(True, 0.0)
    core.peer = SimpleNamespace(role=Role.ACTIVE, maintenance=False, listening=False, causes=frozenset())
    core.peer_at = core.paths["sync"].heard_at = NOW
    core.paths["service"].heard_at = heard_at
    evidence = [proof.evaluate("", NOW) for proof in list_pair_readiness_checks(core, NOW)]
    assert [line.state for line in evidence if line.key == "guest_link_lan0"] == states
