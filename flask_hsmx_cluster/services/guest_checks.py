"""Guest checks: each gateway asks portal, DHCP, DNS and uplink what a guest would ask. The agent judges the findings.

``served`` is what the shared address gives: the active gateway asks itself, the passive one asks through the guests'
network. ``standby`` is what the passive gateway's own server gives, where that runs on both.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ..network.clock import boot_time_s
from . import probes
from .declare import GuestCheck, guest_check_from

#: So many failures in a row are a fault. After the first one it is asked again this soon, s.
FAILURES, AGAIN_S = 3, 1.0
#: After a change of role servers start and PPPoE dials: nothing is a fault for this long, s.
GRACE_S = 10.0


@dataclass
class Finding:
    """The answers to one question since the role has changed."""

    state: str = "unknown"  # good, doubtful, bad
    problem: str = ""
    upstream: bool = False
    failures: int = 0
    since: float = field(default_factory=boot_time_s)

    def take(self, probe: Callable[[], None]) -> None:
        try:
            probe()
        except probes.NotServed as error:
            self.problem, self.upstream, self.failures = str(error), error.upstream, self.failures + 1
            self.state = "bad" if self.failures >= FAILURES and boot_time_s() - self.since >= GRACE_S else "doubtful"
        else:
            self.state, self.problem, self.upstream, self.failures = "good", "", False, 0

    def as_dict(self) -> dict[str, Any]:
        return {"state": self.state, "problem": self.problem, "upstream": self.upstream}


class _Asker:
    """One check in one role, with a thread of its own: a server that hangs delays no other check.

    :param address: the shared address on the check's port; empty if the settings have none.
    :param device: where the active gateway has that address.
    """

    def __init__(self, active: bool, check: object, address: str, device: str) -> None:
        self.check: GuestCheck = guest_check_from(check)
        self.active, self.address = active, address
        self._device = device if active else self.check.port
        self.served, self.standby = Finding(), Finding()
        self.ended = threading.Event()
        if address:
            threading.Thread(target=self._run, name=self.check.name, daemon=True).start()

    def _run(self) -> None:
        wait_s = min(AGAIN_S, self.check.every_s)
        while not self.ended.wait(wait_s):
            if self.active:
                self.served.take(lambda: self._ask(self.address))
            else:
                self._stand_by()
            in_doubt = "doubtful" in (self.served.state, self.standby.state)
            wait_s = min(AGAIN_S, self.check.every_s) if in_doubt else self.check.every_s

    def _stand_by(self) -> None:
        own = probes.own_address_beside(self.address, self._device)
        if self.check.runs_on == "both":
            self.standby.take(lambda: self._ask(own or ("::1" if self.check.ipv6 else "127.0.0.1")))
        # Without an echo the fault may be this gateway's own cable or switch port.
        if own and self.check.kind != "uplink" and probes.answers_ping(self.address, self.check.limit_s):
            self.served.take(lambda: self._ask(self.address))
        else:
            self.served = Finding()

    def _ask(self, address: str) -> None:
        check = self.check
        match check.kind:
            case "portal":
                probes.portal(address, *check.page(), check.limit_s)
            case "dns":
                probes.dns(address, check.ask, check.limit_s)
            case "dhcp":
                probes.dhcp(self._device, address, check.limit_s)
            case _ if self.active:
                probes.uplink(self._device, address, check.targets(), check.limit_s)
            case _:
                probes.outside(check.targets(), check.limit_s)


class GuestChecks:
    """The participant."""

    name = "guest_checks"

    def __init__(self) -> None:
        self._setup: Mapping[str, Any] = {}
        self._active = False
        self._askers: list[_Asker] = []
        self._reached: set[str] = set()  #: addresses that the other gateway has ever answered on

    def configure(self, setup: Mapping[str, Any]) -> None:
        self._setup = setup
        self._begin(self._active)

    def after_active(self) -> None:
        self._begin(active=True)

    def after_passive(self) -> None:
        self._begin(active=False)

    def before_active(self) -> None:
        """Nothing waits for a check."""

    before_passive = stop_now = before_active

    def tick(self, now_s: float) -> None:
        self._reached |= {one.address for one in self._askers if not one.active and one.served.state == "good"}

    def status(self) -> dict[str, Any]:
        return {"checks": [self._as_dict(one) for one in self._askers]}

    def _as_dict(self, one: _Asker) -> dict[str, Any]:
        # Some firewalls keep the two gateways apart: silence says nothing where there never was an answer.
        served = one.served if one.active or one.address in self._reached else Finding()
        return {
            "name": one.check.name, "port": one.check.port, "address": one.address, "active": one.active,
            "served": served.as_dict(), "standby": one.standby.as_dict(),
        }  # fmt: skip

    def _begin(self, active: bool) -> None:
        for one in self._askers:
            one.ended.set()
        self._active, self._askers = active, [_Asker(active, **one) for one in self._setup.get("checks", ())]
