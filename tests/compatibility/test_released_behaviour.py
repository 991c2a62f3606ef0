"""The released order of hooks and signals, and what a hook may do at each step. Hosts rely on these as on names."""

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

import pytest
from sqlalchemy.exc import DBAPIError

from flask_hsmx_cluster import signals
from flask_hsmx_cluster.hooks import RoleChange
from flask_hsmx_cluster.testing import SimulatedPair, get_pair
from flask_hsmx_cluster.testing.machine.loader import load
from tests.web.host_app import Host

A, B = "gateway-a", "gateway-b"
STEPS = ("before_passive", "after_passive", "before_active", "after_active")


class Call(NamedTuple):
    """What a hook has found."""

    gateway: str
    step: str
    role: str
    has_address: bool
    writes_shared: bool
    writes_local: bool


class HookedHost(Host):
    def __init__(self) -> None:
        super().__init__()
        self.calls: list[Call] = []
        self.turns: list[int] = []
        for step in STEPS:
            self.cluster.hook(step, name="try", order=0)(self._try_everything)
        for order in (3, 1, 2):
            self.cluster.hook("after_active", name=f"turn {order}", order=order)(partial(self._take_turn, order))
        self.failing_turn = 0

    def _try_everything(self, change: RoleChange) -> None:
        gateway = get_pair(self.app)._get_serving()
        has_address = any(address.startswith("10.0.0.100/") for address in gateway.addresses["lan0"])
        writes = self._can_write("voucher"), self._can_write("note")
        self.calls.append(Call(gateway.name, change.step, change.role, has_address, *writes))

    def _note_step(self, change: RoleChange) -> None:
        """Ask no agent, because it may be starting or stopping."""

    def _can_write(self, table: str) -> bool:
        try:
            self.run(f"INSERT INTO {table} (code) VALUES ('hook')")
        except DBAPIError:
            return False
        return True

    def _take_turn(self, order: int, _change: RoleChange) -> None:
        self.turns.append(order)
        assert order != self.failing_turn

    def list_steps(self) -> list[tuple[str, str]]:
        return [(call.gateway, call.step) for call in self.calls]


@pytest.fixture(scope="module")
def drains(request: pytest.FixtureRequest) -> Iterator[bool]:
    """A simulated pair lacks conntrackd and nftables. So the drain is planned here, and its silence is taken as set."""
    with pytest.MonkeyPatch.context() as patch:
        if drains := getattr(request, "param", False):
            planner, worker = load("services.planner"), load("testing.programs.services")
            patch.setattr(planner.Planner, "plan_drain", lambda *_: planner.ParticipantPlan(planner.DrainSetup()))
            patch.setattr(worker, "Transition", partial(worker.Transition, silenced=True))
        yield drains


@pytest.fixture(scope="module")
def host(drains: bool) -> Iterator[HookedHost]:
    host = HookedHost()
    with SimulatedPair(host.app, call_peer_hooks=True):
        yield host
    with host.app.app_context():
        host.db.engine.dispose()


@pytest.fixture
def pair(host: HookedHost) -> SimulatedPair:
    pair = get_pair(host.app)
    host.failing_turn = 0
    pair.reset()
    host.calls.clear()
    host.turns.clear()
    return pair


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["stop", "request"])
@pytest.mark.parametrize("drains", [True, False], indirect=True)
def test_planned_failover_calls_each_step_once_in_the_released_order(host, pair, drains, cause) -> None:
    {"request": pair.fail_over, "stop": pair.a.stop_agent}[cause]()
    pair.wait(3)
    assert host.calls == [
        Call(A, "before_passive", "passive", has_address=True, writes_shared=True, writes_local=True),
        Call(A, "after_passive", "passive", has_address=drains, writes_shared=False, writes_local=True),
        Call(B, "before_active", "active", has_address=False, writes_shared=True, writes_local=True),
        Call(B, "after_active", "active", has_address=True, writes_shared=True, writes_local=True),
    ]


@pytest.mark.slow
def test_death_calls_only_the_peers_hooks(host, pair) -> None:
    pair.a.power_off()
    assert host.list_steps() == [(B, "before_active"), (B, "after_active")]
    assert host.calls[1].writes_shared


@pytest.mark.slow
def test_hooks_of_a_step_run_by_their_order_even_if_one_fails(host, pair) -> None:
    host.failing_turn = 1
    pair.fail_over()
    assert (host.turns, pair.active) == ([1, 2, 3], pair.b)


@pytest.mark.slow
def test_after_active_gets_to_write_after_a_blackout(host, pair) -> None:
    pair.b.power_off()
    pair.a.power_off()
    pair.a.power_on()
    pair.wait_until(lambda: pair.active is pair.a)
    pair.b.power_on()
    pair.wait_until_ready()
    assert [call.writes_shared for call in host.calls if call.step == "after_active"][-1]


def test_role_signals_come_once_in_order_each_after_event_recorded(host, pair) -> None:
    received = []

    def receive(name: str, sender: object, kind: str, **keywords: object) -> None:
        if kind in ("active", "passive"):
            received.append((name, sender, set(keywords)))

    with host.app.app_context(), ExitStack() as stack:
        cursor = host.cluster.send_events()
        for signal in (signals.became_active, signals.became_passive, signals.event_recorded):
            stack.enter_context(signal.connected_to(partial(receive, signal.name)))
        pair.fail_over()
        pair.fail_over()
        host.cluster.send_events(host.cluster.send_events(cursor))
    names = ("event-recorded", "became-passive", "event-recorded", "became-active")
    assert received == [(name, host.app, {"severity", "text", "evidence", "at", "node", "id"}) for name in names]
