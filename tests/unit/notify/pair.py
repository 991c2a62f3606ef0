"""Two agents whose notifications are recorded."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from flask_hsmx_cluster.core.health.verdict import HEADLINES
from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.notify import manager, state
from flask_hsmx_cluster.notify.manager import NotifyManager
from flask_hsmx_cluster.notify.message import Layout, Message, SendResult
from flask_hsmx_cluster.notify.policy import STARTUP_GRACE_S
from tests.unit.gateways import World

TARGET = Target("noc", "webhook", "https://x.example/", password="geheim")


@dataclass
class Clock:
    now: float = 5000.0

    def __call__(self) -> float:
        return self.now


@dataclass
class FakeTarget:
    """Records which gateway has sent which message."""

    got: list[str] = field(default_factory=list)
    subjects: list[str] = field(default_factory=list)
    texts: list[str] = field(default_factory=list)
    refuses: str = ""
    warning: str = ""
    deferred_recipients: tuple[str, ...] = ()
    to: list[tuple[str, ...]] = field(default_factory=list)

    def by(self, gateway: str) -> Any:
        def send(target: Target, message: Message) -> FakeSender:
            self.to.append(target.recipients)
            if not self.refuses:
                self.subjects.append(Layout(message).subject())
                self.texts.append(Layout(message).body())
                self.got.extend(f"{gateway}: {notice.kind} {notice.key}" for notice in message.news)
            return FakeSender(message, self.refuses, self.warning, self.deferred_recipients)

        return send


@dataclass
class FakeSender:
    message: Message
    refused: str
    warning: str
    deferred_recipients: tuple[str, ...]
    sent: tuple[str, ...] = ()

    def result(self) -> SendResult:
        return SendResult(not self.refused, self.refused or "200 OK", self.warning, self.deferred_recipients, self.sent)

    def wait(self) -> SendResult:
        return self.result()

    def kill(self) -> None: ...


@dataclass
class Pair:
    """The notification managers of both gateways, with simulated alarms and time."""

    world: World
    clock: Clock
    post: FakeTarget = field(default_factory=FakeTarget)
    alarms: dict[str, list[str]] = field(default_factory=lambda: {"A": [], "B": []})
    unchecked: dict[str, list[str]] = field(default_factory=lambda: {"A": [], "B": []})
    verdicts: dict[str, str] = field(default_factory=lambda: {"A": "protected", "B": "protected"})
    maintenance: bool = False
    is_ready: bool = True
    dead: set[str] = field(default_factory=set)
    role_changed_at: float | None = None

    def __post_init__(self) -> None:
        self.notifiers = {name: self.start(name) for name in "AB"}

    def start(self, name: str) -> NotifyManager:
        notifier = self.world.gateways[name].agent.get(NotifyManager)
        notifier._send = self.post.by(name)
        notifier._get_summary = lambda: self.status(name)
        notifier._get_verdict = lambda: self.verdict(name)
        return notifier

    def restart(self, name: str) -> None:
        """Start a gateway's agent again, in its former role."""
        role = self.world.gateways[name].heartbeat.role
        gateway = self.world.restart(name)
        gateway.heartbeat.role = role
        gateway.heartbeat.membership = gateway.agent.cluster.membership()
        self.notifiers[name] = self.start(name)

    def fail_over(self, name: str) -> None:
        self.world.gateways[name].service.failover()
        self.role_changed_at = self.clock.now

    def verdict(self, name: str) -> dict[str, Any]:
        state = self.verdicts[name]
        alarm = next(iter(self.alarms[name]), None)
        return {"state": state, "text": HEADLINES[state], "cause": "", "remedy": "", "alarm": alarm}

    def status(self, name: str) -> dict[str, Any]:
        status = self.world.gateways[name].service.status()
        other = "B" if name == "A" else "A"
        deaf = self.world.cut or other in self.dead
        if self.role_changed_at is not None:
            status["node"]["since_s"] = self.clock.now - self.role_changed_at
        if status["peer"]:
            status["peer"] |= {"role": "unknown" if deaf else self.world.gateways[other].heartbeat.role}
            status["peer"]["maintenance"] = self.maintenance
        status["alarms"] = [
            {"key": key, "severity": "critical", "text": f"{key} is wrong.", "remedy": "", "since_s": 0.0}
            for key in self.alarms[name]
        ]
        status["readiness"] = {"ready": self.is_ready, "reasons": []}
        status["has_critical_alarm"] = bool(status["alarms"])
        status["unresolved"] = [*self.alarms[name], *self.unchecked[name]]
        return status

    def run(self, seconds: float) -> list[str]:
        """Advance the clock; return the messages sent meanwhile."""
        before = len(self.post.got)
        end = self.clock.now + seconds
        while self.clock.now < end:
            for name in "AB":
                if name not in self.dead:
                    self.notifiers[name].poll()
            self.clock.now += manager.POLL_INTERVAL_S
        return self.post.got[before:]


@pytest.fixture
def pair(world: World, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    clock = Clock()
    for module in (manager, state):
        monkeypatch.setattr(module, "boot_time_s", clock)
    current = world.a.service.settings()
    world.a.service.propose({**current["settings"], "notify": [TARGET.as_dict()]}, current["revision"])
    pair = Pair(world, clock)
    for notifier in pair.notifiers.values():
        notifier._started_at = clock.now
        notifier._peer_informed_at = clock.now
    pair.run(STARTUP_GRACE_S + 10)
    pair.post.got.clear()
    yield pair
