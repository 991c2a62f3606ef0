"""The alarms of two gateways whose conntrackd do not reach each other."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.services import conntrack_monitor
from flask_hsmx_cluster.services.text import traffic
from tests.unit.services.peer_requests import deliver

DEAF = {"hears": False, "silent": ["sync0", "backup0"]}


class Pair:
    """Gateways a and b, with a clock of their own."""

    def __init__(self) -> None:
        self.now = 0.0
        self.requests = 0
        self.events: list[str] = []
        self.paths = [{"kind": kind, "port": f"{kind}0", "state": "up"} for kind in ("sync", "backup")]
        self.shown = {name: {"state": "running", "problem": "", "hears": True, "silent": []} for name in "ab"}
        self.sides = {"a": self._side("a", "b"), "b": self._side("b", "a")}

    def _side(self, name: str, peer: str) -> conntrack_monitor.ConntrackMonitor:
        def send(request: Any) -> Any:
            self.requests += 1
            if peer not in self.sides:
                raise RequestRefused("The other gateway does not understand the request.")
            return deliver(self.sides[peer], request)

        cluster: Any = SimpleNamespace(role=lambda: "active" if name == "a" else "passive", settings=object)
        config: Any = SimpleNamespace(node_name=name, services="", state_dir="/nonexistent")
        store: Any = SimpleNamespace(record=lambda _kind, _severity, text: self.events.append(text))
        heartbeat: Any = SimpleNamespace(snapshot=lambda: {"peer": {"name": peer}, "paths": self.paths})
        rpc: Any = SimpleNamespace(send=send)
        return conntrack_monitor.ConntrackMonitor(cluster, config, store, heartbeat, rpc, lambda: self.shown[name])

    def after(self, seconds: int) -> list[str]:
        """Let time pass; return the alarms of both."""
        for _ in range(seconds // 5):
            self.now += 5
            for side in self.sides.values():
                side.look()
        return [one["text"] for side in self.sides.values() for one in side.alarm_status()]


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> Pair:
    pair = Pair()
    monkeypatch.setattr(conntrack_monitor, "boot_time_s", lambda: pair.now)
    return pair


def test_nothing_is_asked_while_all_arrives(pair: Pair) -> None:
    assert not pair.after(600)
    assert not pair.requests


@pytest.mark.parametrize(
    ("fault", "words"), [(DEAF, "do not arrive (from a to b)"), ({"silent": ["backup0"]}, "backup link from a to b")]
)
def test_both_name_the_direction_once(pair: Pair, fault: dict[str, Any], words: str) -> None:
    pair.shown["b"] |= fault
    assert not pair.after(15)
    here, there = pair.after(600)
    assert here == there
    assert words in here
    assert len(pair.events) == 2
    ((row, remedy),) = traffic({"conntrack": pair.shown["a"]}, pair.sides["a"].alarm_status())
    assert (row.kind, row.text) == ("warn", here)
    assert "3780/udp" in remedy
    pair.shown["b"] |= {"hears": True, "silent": []}
    assert not pair.after(5)


def test_no_firewall_is_blamed_where_it_does_not_run(pair: Pair) -> None:
    pair.shown = {"a": pair.shown["a"] | DEAF, "b": {}}
    (alarm,) = pair.after(30)
    assert "is not running on b" in alarm


def test_a_dead_link_or_gateway_is_left_to_the_heartbeats_alarm(pair: Pair) -> None:
    pair.paths[1]["state"] = "down"
    pair.shown["a"]["silent"] = ["backup0"]
    pair.after(60)
    pair.paths[0]["state"] = "down"
    pair.shown["a"] = pair.shown["a"] | DEAF
    pair.after(60)
    pair.paths[0]["state"] = "up"  # its conntrackd comes a little later
    pair.after(15)
    assert not pair.events


def test_an_older_partner_owes_messages_but_no_probes(pair: Pair) -> None:
    del pair.sides["b"]
    pair.shown["a"]["silent"] = ["backup0"]
    assert not pair.after(600)
    assert pair.requests <= 10
    pair.shown["a"] |= DEAF
    assert "do not arrive (from b to a)" in pair.after(30)[0]


@pytest.mark.parametrize(("heard_at", "holds"), [(None, False), (10.0, False), (55.0, True)])
def test_the_passive_gateway_proves_that_messages_arrive(pair: Pair, heard_at: float | None, holds: bool) -> None:
    pair.now = 60.0
    pair.shown["b"]["heard_at"] = heard_at
    assert [(proof.holds, proof.observed_at) for proof in pair.sides["b"].proofs()] == [(holds, heard_at)]
    assert pair.sides["a"].proofs() == []
