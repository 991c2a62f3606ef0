"""Brings the real demo into one state of failure after the other, while guests browse. It needs root."""

import contextlib
import logging
import sys
import time
import traceback
from collections.abc import Callable, Collection, Generator
from dataclasses import dataclass
from typing import Any

from flask_hsmx_cluster.errors import AgentUnavailable, ClusterError
from sample_app.demo.forward import Forwarder, Target, find_free_ports
from sample_app.lab import Gateway, Lab, form
from sample_app.lab.guest import Guest, sell_voucher
from sample_app.machines import APP, Machines

#: A state is looked at this long after its fault, and the guests are then watched for so long. In seconds.
SETTLE_S = 45.0
WATCH_S = 3.0
#: With the demo's own interval, the browser's load would cause failovers.
HEARTBEAT_MS = 500
#: A repair is given this many looks at the guests.
REPAIR_ROUNDS = 30
#: The verdict does not rest on one guest's traffic. These are the last parts of the guests' addresses.
GUESTS = (60, 61, 62)


@dataclass
class Hotel:
    """The demo's pair. Each method causes a fault, and notes its repair.

    :ivar first: the gateway that was active before the fault.
    """

    machines: Machines
    first: Gateway
    second: Gateway
    repairs: contextlib.ExitStack

    def pull(self, gateway: Gateway, *cables: str) -> None:
        for cable in cables:
            self.machines.lab.faults.pull(gateway, cable)
            self.repairs.callback(self.machines.lab.faults.plug, gateway, cable)

    def pull_both(self, first: str, second: str) -> None:
        self.pull(self.first, first)
        self.pull(self.second, second)

    def cut_provider(self) -> None:
        """The router still answers, but nothing behind it does."""
        lab = self.machines.lab
        rules = "table ip provider { chain input { type filter hook input priority 0; ip daddr %s drop; }; }"
        lab.router.run("nft", "-f", "-", stdin=rules % lab.outside)
        self.repairs.callback(lab.router.run, "nft", "delete table ip provider")

    def power_off(self, gateway: Gateway) -> None:
        self.machines.lab.faults.power_off(gateway)
        self.repairs.callback(self.machines.power_on, gateway)

    def pull_during_maintenance(self) -> None:
        self.second.call("maintenance", on=True)
        self.repairs.callback(self.second.call, "maintenance", on=False)
        time.sleep(2)
        self.pull(self.first, "lan")

    def boot_alone(self) -> None:
        self.power_off(self.second)
        self.machines.lab.faults.power_off(self.first)
        self.machines.power_on(self.first)
        self.first.wait_until_ready()

    def split(self) -> None:
        """Do what the lab page's button does."""
        self.pull(self.first, "sync", "backup", "lan", "wan")

    def stop_web_app(self) -> None:
        self.second.stop_web()
        self.repairs.callback(self.second.start_web)

    def stop_databases(self) -> None:
        for server in (self.second.postgres_in_place(), self.first.postgres_in_place()):
            server.stop("immediate")
            self.repairs.callback(server.start)


STATES: dict[str, Callable[[Hotel], None]] = {
    "healthy": lambda hotel: None,
    "active_wan_cable": lambda hotel: hotel.pull(hotel.first, "wan"),
    "passive_wan_cable": lambda hotel: hotel.pull(hotel.second, "wan"),
    "both_wan_cables": lambda hotel: hotel.pull_both("wan", "wan"),
    "active_lan_cable": lambda hotel: hotel.pull(hotel.first, "lan"),
    "passive_lan_cable": lambda hotel: hotel.pull(hotel.second, "lan"),
    "both_lan_cables": lambda hotel: hotel.pull_both("lan", "lan"),
    "one_cable_of_each": lambda hotel: hotel.pull_both("lan", "wan"),
    "provider_down": Hotel.cut_provider,
    "active_dead": lambda hotel: hotel.power_off(hotel.first),
    "passive_dead": lambda hotel: hotel.power_off(hotel.second),
    "maintenance_and_cable": Hotel.pull_during_maintenance,
    "passive_web_app_dead": Hotel.stop_web_app,
    "both_databases_dead": Hotel.stop_databases,
    "split_brain": Hotel.split,
    "booting_alone": Hotel.boot_alone,
}


@dataclass(frozen=True)
class Sight:
    """A state, what guests get in it, and the URL of each gateway whose web app runs, by its name.

    :ivar look_again: returns the same state as it is now.
    """

    state: str
    truth: str
    urls: dict[str, str]
    statuses: dict[str, dict[str, Any]]
    look_again: Callable[[], Sight]


def every_real_state(states: Collection[str] = STATES) -> Generator[Sight]:
    """Yield each state while it lasts. One pair goes through all of them, and is whole again in between."""
    logging.getLogger("sample_app.lab.guest").setLevel(logging.ERROR)
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(Lab(app=APP, postgres=True, wan=True))
        machines = stack.enter_context(contextlib.closing(Machines(lab, portal=True)))
        machines.start()
        form(lab, heartbeat_ms=HEARTBEAT_MS, ipv6=False, timeout_s=300, uplink=True)
        guests = [stack.enter_context(contextlib.closing(_check_in(machines, number))) for number in GUESTS]
        urls = _forward_consoles(lab, stack)
        stack.push(_print_error)
        for state in states:
            first = _wait_until_whole(lab, guests)
            with contextlib.ExitStack() as repairs:
                STATES[state](Hotel(machines, first, lab.other(first), repairs))
                time.sleep(SETTLE_S)
                yield _look(state, lab, guests, urls)


def _print_error(_kind: object, error: BaseException | None, _traceback: object) -> None:
    """Outside the main thread, closing the lab fails too, and that error would hide this one."""
    if isinstance(error, Exception):
        traceback.print_exception(error)


def _look(state: str, lab: Lab, guests: list[Guest], urls: dict[str, str]) -> Sight:
    truth = _watch(guests)
    reachable = [gateway for gateway in lab.gateways if gateway.web and gateway.web.poll() is None]
    statuses = {gateway.name: _fetch_status(gateway) for gateway in reachable}
    return Sight(
        state, truth, {name: urls[name] for name in statuses}, statuses, lambda: _look(state, lab, guests, urls)
    )


def _check_in(machines: Machines, number: int) -> Guest:
    assert machines.internet
    guest = Guest(machines.lab, machines.internet, number)
    guest.log_in(sell_voucher(machines.lab.a))
    guest.timeout_s = WATCH_S - 1
    guest.surf(interval_s=0.5)
    return guest


def _forward_consoles(lab: Lab, stack: contextlib.ExitStack) -> dict[str, str]:
    """Return each gateway's URL. It is reached as from its own console, so also while it is cut off."""
    ports = dict(zip(lab.gateways, range(first := find_free_ports(24580), first + 2), strict=True))
    targets = {port: Target(each.name, "127.0.0.1", origin=each.namespace) for each, port in ports.items()}
    stack.enter_context(contextlib.closing(Forwarder(lab.client, targets))).start()
    return {gateway.name: f"http://127.0.0.1:{port}" for gateway, port in ports.items()}


def _wait_until_whole(lab: Lab, guests: list[Guest]) -> Gateway:
    """Wait until the last fault has left no alarm and guests are served, and return the active gateway."""
    for _ in range(REPAIR_ROUNDS):
        truth = _watch(guests)
        status = _fetch_status(lab.a)
        if truth == "online" and status["readiness"]["ready"] and not status["alarms"]:
            break
        if status["readiness"]["ready"] and any(alarm["key"] == "takeover_failed" for alarm in status["alarms"]):
            with contextlib.suppress(ClusterError):
                lab.a.call("failover")  # only a failover that works ends that alarm
    else:
        alarms = [alarm["key"] for alarm in status["alarms"]]
        print(f"After the repair, guests are {truth}, and these alarms remain: {alarms}", file=sys.stderr)
    return lab.a if status["node"]["role"] == "active" else lab.b


def _fetch_status(gateway: Gateway) -> dict[str, Any]:
    for _ in range(REPAIR_ROUNDS):
        with contextlib.suppress(AgentUnavailable):  # it may be starting, or short of processor time
            return gateway.call("status")
        time.sleep(1)
    return gateway.call("status")


def _watch(guests: list[Guest]) -> str:
    """Return what the guests get now."""
    before = [guest.pages for guest in guests]
    time.sleep(WATCH_S)
    served = sum(guest.pages > pages for guest, pages in zip(guests, before, strict=True))
    if served < len(guests):
        return f"offline: {served} of {len(guests)} browse"
    return "online" if guests[0].gets_login_page() else "those logged in browse, but nobody can log in"
