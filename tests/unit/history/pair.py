"""Two agents whose clocks and roles a test sets, and a month of records for the benchmark and for pictures."""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.core.store import store
from flask_hsmx_cluster.history import manager, recorder
from flask_hsmx_cluster.history.archive import Sample
from flask_hsmx_cluster.history.manager import HistoryManager
from flask_hsmx_cluster.history.timeline import iso

from ..gateways import Gateway, World

Json = dict[str, Any]
#: 2030-05-06 12:00 UTC.
NOON = 1904299200.0


class Pair:
    """Two simulated gateways with a controllable clock.

    :ivar ahead_s: by how much each gateway's wall clock is ahead. :ivar dead: gateways without power.
    """

    def __init__(self, world: World, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world = world
        self.now = NOON
        self.ahead_s = {"A": 0.0, "B": 0.0}
        self.dead = set[str]()
        self.rtt_ms = 0.4
        self._running = "A"
        for module in (recorder, manager):
            monkeypatch.setattr(module, "time", self)
            monkeypatch.setattr(module, "boot_time_s", lambda: self.now - NOON + 1e6)
        monkeypatch.setattr(store, "wall_time", lambda: iso(self.time()))
        world.tap = self._deliver
        for name in "AB":
            self.hear(name)

    def time(self) -> float:
        return self.now + self.ahead_s[self._running]

    @contextmanager
    def on(self, name: str) -> Iterator[Gateway]:
        before = self._running
        self._running = name
        try:
            yield self.world.gateways[name]
        finally:
            self._running = before

    def ask(self, name: str, verb: str, **arguments: Any) -> Any:
        with self.on(name) as gateway:
            return getattr(gateway.service, verb)(**arguments)

    def record(self, name: str, kind: str, severity: str, text: str, *evidence: str) -> None:
        self.now += 0.002
        with self.on(name) as gateway:
            gateway.store.record(kind, severity, text, evidence)

    def job(self, name: str, job: str) -> Any:
        with self.on(name) as gateway:
            return gateway.jobs()[job][1]()

    def run(self, minutes: int) -> None:
        for _ in range(minutes):
            for job in ("sample", "copy history"):
                for name in sorted(set("AB") - self.dead):
                    with self.on(name):
                        self.job(name, job)
            self.now += 60

    def power_off_a(self) -> None:
        self.dead.add("A")
        self.world.b.heartbeat.role = "active"
        why = Sentence("%(peer)s is gone: %(reason)s", peer="A", reason="silent on all paths for 131 ms")
        self.record(
            "B",
            "active",
            "info",
            Sentence("Became active in term %(term)s: %(why)s", term=2, why=why),
            "5 of 5 probes unanswered on sync",
        )
        self.record("B", "announced", "info", "The virtual IPs were announced 164 ms after the last sign")
        self.record("B", "peer_lost", "warning", "A is not heard any more")
        self.record("B", "alarm_peer", "critical", "A is not heard on any path.")

    def power_on_a(self) -> None:
        self.dead.clear()
        with self.on("A"):
            self.world.restart("A")
        self.hear("A")
        self.record("B", "peer_back", "info", "A is heard again on sync")
        self.record("B", "alarm_peer", "info", "Over: A is not heard on any path.")
        self.now += 1

    def _deliver(self, to: str, _path: str, deliver: Callable[[], bytes]) -> bytes:
        assert to not in self.dead, "a dead gateway was asked"
        with self.on(to):
            return deliver()

    def hear(self, name: str) -> None:
        heartbeat = self.world.gateways[name].heartbeat
        other = "AB".replace(name, "")
        plain = heartbeat.snapshot

        def snapshot() -> Json:
            current = plain()
            is_heard = other not in self.dead
            current["node"] |= {"since_s": 0.0, "why": "", "phase": "following"}
            current["peer"]["role"] = self.world.gateways[other].heartbeat.role if is_heard else "unknown"
            current["paths"] = [
                {
                    "name": "sync",
                    "kind": "sync",
                    "state": "up" if is_heard else "down",
                    "port": "sync0",
                    "local": "",
                    "remote": "",
                    "rtt_ms": self.rtt_ms,
                    "loss_percent": 0.0,
                }
            ]
            if heartbeat.role == "active":
                current["data"]["follower"] = {"lag_bytes": 512, "kept_bytes": 4096}
            return current

        heartbeat.snapshot = snapshot  # type: ignore[method-assign]


def fill_month(pair: Pair, events: int, days: int = 30) -> None:
    """Fill a month of history: one sample per minute, a failover every third day, and alarms in between."""
    draw = random.Random(1)
    start = pair.now - days * 86400
    minutes = days * 1440
    for name in "AB":
        samples = []
        for minute in range(minutes):
            active = (minute // 4100 % 2 == 0) == (name == "A")
            load = 1 + 8 * (minute % 1440 > 1000) + 60 * (draw.random() < 0.002)
            samples.append(
                Sample(
                    int(start) + minute * 60,
                    start + minute * 60,
                    *("active", "passive")[:: 1 if active else -1],
                    None,
                    int(minute % 60 == 0 or minute % 4100 == 0),
                    round(0.2 + draw.random() * load / 20, 3),
                    4.0 * (draw.random() < 0.001),
                    *((draw.randrange(9000 * load), draw.randrange(200_000 * load)) if active else (None, None)),
                )
            )
        gateway = pair.world.gateways[name]
        gateway.agent.get(HistoryManager).archive.add(gateway.store.node_id, samples=samples)
    now = pair.now
    moves = [(minute * 60.0, "") for minute in range(4100, minutes, 4100)]
    alarms = [(draw.random() * (minutes - 2) * 60, name) for name in "AB" for _ in range(events // 2)]
    for at, name in sorted([*moves, *alarms]):
        pair.now = start + at
        if name:
            text = "No heartbeats over backup; the other paths work."
            pair.record(name, "alarm_path_backup", "warning", text, "5 of 5 probes unanswered on backup")
            pair.now += 20
            pair.record(name, "alarm_path_backup", "info", Sentence("Over: %(text)s", text=text))
        else:
            old, new = "AB" if at // 60 // 4100 % 2 else "BA"
            why = "the passive gateway was healthier"
            pair.record(old, "passive", "info", Sentence("Became passive: %(why)s", why=why), "lan0 has no link")
            pair.record(new, "active", "info", Sentence("Became active in term %(term)s: %(why)s", term=7, why=why))
            pair.record(new, "announced", "info", "The virtual IPs were announced 16 ms after the last sign")
    pair.now = now
    for name in "ABAB":
        with pair.on(name):
            while pair.job(name, "copy history") != "complete":
                pass
