"""Faults of cables and networks, and who means ill on them."""

from __future__ import annotations

import sys

from sample_app.lab import Gateway

from ..site import Site
from .base import FaultAction, Injectors, begin_program, end_programs, interpolate

#: Loss at least and at most, %; delays of a slow cable likewise, ms, the least and what is added at random.
_LOSS = (5, 25)
_DELAY = (1, 30)
_JITTER = (5, 60)


def _cable(verb: str, *arguments: str) -> FaultAction:
    return lambda site, gateway, _: getattr(site.lab.faults, verb)(gateway, *arguments)


def _cut_both_ways(*cables: str) -> tuple[FaultAction, FaultAction]:
    def cut(site: Site, gateway: Gateway, _: float) -> None:
        for cable in cables:
            for direction in ("out", "in"):
                site.lab.faults.cut(gateway, cable, direction)

    def reconnect(site: Site, gateway: Gateway, _: float) -> None:
        for cable in cables:
            site.lab.faults.mend(gateway, cable)

    return cut, reconnect


def _partition(site: Site, gateway: Gateway, amount: float) -> None:
    """Nothing passes between the two, and both reach the guests."""
    _cut_both_ways("sync", "backup")[0](site, gateway, amount)
    site.lab.faults.isolate()


def _end_partition(site: Site, gateway: Gateway, amount: float) -> None:
    site.lab.faults.isolate(False)
    _cut_both_ways("sync", "backup")[1](site, gateway, amount)


def _wrong_vlan(site: Site, gateway: Gateway, _: float) -> None:
    """Somebody is heard there, too: who looks for one that is not there."""
    site.lab.switch.ip("addr replace 10.0.0.77/24 dev br-wrong")
    site.programs.setdefault("wrong_vlan", []).append(site.lab.switch.popen("ping", "-i0.5", "10.0.0.78"))
    site.lab.faults.wrong_vlan(gateway)


def _right_vlan(site: Site, gateway: Gateway, _: float) -> None:
    site.lab.faults.wrong_vlan(gateway, False)
    end_programs(site, "wrong_vlan")


def _delay(site: Site, _: Gateway, amount: float) -> None:
    least = interpolate(_DELAY, amount)
    program = (sys.executable, "-m", "tests.tools.chaos.delay_line", site.lab.switch.name, "sync")
    begin_program(site, "delay", *program, str(least), str(least + interpolate(_JITTER, amount)))
    for each in site.lab.gateways:
        site.lab.faults.cut(each, "sync", "out")


def _end_delay(site: Site, _: Gateway, _amount: float) -> None:
    if site.programs.get("delay"):
        for each in site.lab.gateways:
            site.lab.faults.mend(each, "sync")
    end_programs(site, "delay")


def _start_hostile_guest(site: Site, *_: object) -> None:
    names = [each.namespace.name for each in site.lab.gateways]
    program = (
        sys.executable,
        "-m",
        "tests.tools.chaos.hostile_guest",
        site.lab.client.name,
        *names,
        site.lab.virtual_ip,
    )
    begin_program(site, "hostile_guest", *program)


def _stop_hostile_guest(site: Site, *_: object) -> None:
    end_programs(site, "hostile_guest")


INJECTORS: Injectors = {
    "pull_lan": (_cable("pull", "lan"), _cable("plug", "lan")),
    "pull_sync": (_cable("pull", "sync"), _cable("plug", "sync")),
    "pull_backup": (_cable("pull", "backup"), _cable("plug", "backup")),
    "cut_lan": _cut_both_ways("lan"),
    "cut_lan_out": (_cable("cut", "lan", "out"), _cable("mend", "lan")),
    "cut_lan_in": (_cable("cut", "lan", "in"), _cable("mend", "lan")),
    "cut_sync_out": (_cable("cut", "sync", "out"), _cable("mend", "sync")),
    "cut_sync_in": (_cable("cut", "sync", "in"), _cable("mend", "sync")),
    "cut_links": _cut_both_ways("sync", "backup"),
    "partition": (_partition, _end_partition),
    "ipv6_off": (
        lambda site, gateway, _: site.lab.faults.ipv6(gateway, False),
        lambda site, gateway, _: site.lab.faults.ipv6(gateway, True),
    ),
    "wrong_vlan": (_wrong_vlan, _right_vlan),
    "spanning_tree": (
        lambda site, gateway, _: site.lab.faults.spanning_tree(gateway),
        lambda site, gateway, _: site.lab.faults.spanning_tree(gateway, False),
    ),
    "isolated": (
        lambda site, gateway, _: site.lab.faults.isolate(),
        lambda site, gateway, _: site.lab.faults.isolate(False),
    ),
    "loss": (
        lambda site, gateway, amount: site.lab.faults.loss(interpolate(_LOSS, amount)),
        lambda site, gateway, _: site.lab.faults.loss(0),
    ),
    "delay": (_delay, _end_delay),
    "hostile_guest": (_start_hostile_guest, _stop_hostile_guest),
}
