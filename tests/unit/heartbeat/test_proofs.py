"""The readiness checks that follow from the heartbeats."""

from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import (
    DATABASE_DOWN,
    WEB_APP_DOWN,
    Cause,
    Path,
    Phase,
    Plan,
    Role,
    Start,
    Timing,
)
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


@pytest.mark.parametrize(
    ("causes", "is_peer_in_maintenance", "obstacles"),
    [
        ([WEB_APP_DOWN], False, []),
        ([WEB_APP_DOWN, DATABASE_DOWN], False, ["health"]),
        ([], True, ["roles"]),
    ],
)
def test_release_excuses_only_the_spares_own_maintenance_and_app(
    causes: list[Cause], is_peer_in_maintenance: bool, obstacles: list[str]
) -> None:
    core = Core(Plan("a" * 32, "b" * 32, "gw-b", (), (), (), Timing()), Start(hold_s=3), 0.0)
    core.phase = Phase.FOLLOWING
    core.maintenance = True
    core.health.causes = set(causes)
    core.peer = SimpleNamespace(role=Role.ACTIVE, maintenance=is_peer_in_maintenance, listening=False, causes=set())
    core.peer_at = NOW
    failed = [proof for proof in list_pair_readiness_checks(core, NOW) if not proof.holds]
    assert [proof.key for proof in failed if not proof.is_excused_for_release] == obstacles
