"""Faults of cables, switches and providers, and guests who mean ill."""

import random
import sys
import time

from ...harms import FACT, HARMLESS, IMPAIRMENT, MISLEADING, NUISANCE, SILENT, Trait
from ...schedule import MODEM_BOOT_S, REPAIRS_APART_S
from .. import delay_line
from .. import hostile_guest as attacker
from ..layouts import SECOND_PROVIDER
from ..machine import Machine, fault


@fault(FACT, traits=Trait.ONE_NETWORK)
def pull_lan(machine: Machine) -> None:
    _pull(machine, "lan")


@fault(FACT)
def pull_wan(machine: Machine) -> None:
    _pull(machine, "wan")


@fault(FACT, traits=Trait.ONE_NETWORK)
def pull_last_guest_port(machine: Machine) -> None:
    _pull(machine, f"lan{machine.hotel.layout.ports - 1}")


@fault(NUISANCE, traits=Trait.HOLDS_COPY)
def pull_sync(machine: Machine) -> None:
    _pull(machine, "sync")


@fault(NUISANCE)
def pull_backup(machine: Machine) -> None:
    _pull(machine, "backup")


@fault(NUISANCE, whole=True, alone=True, traits=Trait.HOLDS_COPY | Trait.CUTS_LINKS)
def pull_links(machine: Machine) -> None:
    for cable in _list_links(machine):
        _pull(machine, cable)


@fault(FACT, role="passive", alone=True, traits=Trait.HOLDS_COPY | Trait.CUTS_OFF)
def pull_all(machine: Machine) -> None:
    """A technician tidies the rack. The cables go out and in again one by one, each time in any order."""
    dice = random.Random(machine.amount)
    cables = list(machine.lab.cables)
    pause_s = machine.choose([0.0, 0.0, 2.0, REPAIRS_APART_S]) / len(cables)
    for cable in dice.sample(cables, len(cables)):
        machine.lab.faults.pull(machine.gateway, cable)
        time.sleep(pause_s)
    for cable in dice.sample(cables, len(cables)):
        machine.on_undo(machine.lab.faults.plug, machine.gateway, cable)
        machine.on_undo(time.sleep, pause_s)


@fault(SILENT, traits=Trait.SILENCES)
def cut_lan(machine: Machine) -> None:
    machine.cut("lan")


@fault(SILENT, traits=Trait.SILENCES)
def cut_lan_out(machine: Machine) -> None:
    machine.cut("lan", directions=["out"])


@fault(SILENT, traits=Trait.SILENCES)
def cut_lan_in(machine: Machine) -> None:
    machine.cut("lan", directions=["in"])


@fault(SILENT)
def cut_wan(machine: Machine) -> None:
    machine.cut("wan")


@fault(NUISANCE, traits=Trait.HOLDS_COPY)
def cut_sync_out(machine: Machine) -> None:
    machine.cut("sync", directions=["out"])


@fault(NUISANCE, traits=Trait.HOLDS_COPY)
def cut_sync_in(machine: Machine) -> None:
    machine.cut("sync", directions=["in"])


@fault(NUISANCE, whole=True, alone=True, traits=Trait.HOLDS_COPY | Trait.CUTS_LINKS)
def cut_links(machine: Machine) -> None:
    machine.cut(*_list_links(machine))


@fault(NUISANCE, whole=True, alone=True)
def isolated(machine: Machine) -> None:
    """The switch passes nothing between the gateways."""
    machine.lab.faults.isolate()
    machine.on_undo(machine.lab.faults.isolate, False)


@fault(IMPAIRMENT, whole=True, alone=True, traits=Trait.SPLITS)
def partition(machine: Machine) -> None:
    cut_links(machine)
    isolated(machine)


@fault(SILENT, traits=Trait.SILENCES)
def wrong_vlan(machine: Machine) -> None:
    """A host is heard there too, which looks for one that is not there."""
    machine.lab.switch.ip("addr replace 10.0.0.77/24 dev br-wrong")
    machine.start(*machine.lab.switch.command("ping", "-q", "-i0.5", "10.0.0.78"))
    machine.lab.faults.wrong_vlan(machine.gateway)
    machine.on_undo(machine.lab.faults.wrong_vlan, machine.gateway, False)


@fault(SILENT, traits=Trait.SILENCES)
def spanning_tree(machine: Machine) -> None:
    machine.lab.faults.spanning_tree(machine.gateway)
    machine.on_undo(machine.lab.faults.spanning_tree, machine.gateway, False)


@fault(IMPAIRMENT, needs="ipv6")
def ipv6_off(machine: Machine) -> None:
    machine.lab.faults.ipv6(machine.gateway, False)
    machine.on_undo(machine.lab.faults.ipv6, machine.gateway, True)


@fault(NUISANCE, whole=True, alone=True)
def loss(machine: Machine) -> None:
    """The links between the gateways lose frames. On the guests' cables that would be an outage of its own."""
    percent = machine.choose(range(5, 26))
    ports = 'iifname { "sync-a", "sync-b", "backup-a", "backup-b" }'
    machine.lab.switch.run("nft", f"add rule netdev faults loss {ports} numgen random mod 100 < {percent} drop")
    machine.on_undo(machine.lab.switch.run, "nft", "flush chain netdev faults loss")


@fault(NUISANCE, whole=True, alone=True)
def delay(machine: Machine) -> None:
    least_ms = machine.choose(range(1, 31))
    program = (delay_line.__name__, machine.lab.switch.name, "sync", str(least_ms), str(3 * least_ms + 5))
    machine.start(sys.executable, "-m", *program, says_ready=True)
    machine.cut("sync")


@fault(NUISANCE, whole=True, alone=True)
def hostile_guest(machine: Machine) -> None:
    lab = machine.lab
    names = [namespace.name for namespace in (lab.client, lab.a.namespace, lab.b.namespace)]
    machine.start(sys.executable, "-m", attacker.__name__, *names, lab.virtual_ip, says_ready=True)


@fault(HARMLESS, whole=True, alone=True)
def forged_guest(machine: Machine) -> None:
    machine.guests.forging = True
    machine.on_undo(setattr, machine.guests, "forging", False)


@fault(MISLEADING, needs="two_providers", whole=True, alone=True)
def first_provider_down(machine: Machine) -> None:
    """The firmware sends everybody through the second provider."""
    for each in (machine, machine.peer()):
        each.add("route", f"{machine.lab.outside}/32 via {SECOND_PROVIDER}")
    machine.lab.switch.ip("link set wan-router down")
    machine.on_undo(machine.lab.switch.ip, "link set wan-router up")


@fault(SILENT, role="active", needs="table", whole=True, traits=Trait.UPSTREAM)
def provider_down(machine: Machine) -> None:
    """The line behind the provider's router fails. The router still answers."""
    router = machine.lab.router
    rule = f"type filter hook input priority 0; ip daddr {machine.lab.outside} drop"
    router.run("nft", f"table ip line {{ chain down {{ {rule}; }}; }}")
    machine.on_undo(router.run, "nft", "delete table ip line")


@fault(SILENT, role="active", needs="table", whole=True, traits=Trait.UPSTREAM)
def modem_restart(machine: Machine) -> None:
    """Both gateways are plugged into the modem. Its ports are back before its line."""
    lab = machine.lab
    provider_down(machine)
    for gateway in lab.gateways:
        lab.faults.pull(gateway, "wan")
    time.sleep(MODEM_BOOT_S)
    lab.router.ip("neigh flush dev wan0")
    for gateway in lab.gateways:
        lab.faults.plug(gateway, "wan")


@fault(SILENT, role="active", needs="table", whole=True, traits=Trait.CUTS_LAN | Trait.SILENCES)
def hung_switch(machine: Machine) -> None:
    """The switch of all guest networks keeps its carriers, and passes nothing."""
    for each in (machine.peer(), machine):
        each.cut(*machine.lab.lans)


def _list_links(machine: Machine) -> list[str]:
    return [cable for cable in ("sync", "backup") if cable in machine.lab.cables]


def _pull(machine: Machine, cable: str) -> None:
    machine.lab.faults.pull(machine.gateway, cable)
    machine.on_undo(machine.lab.faults.plug, machine.gateway, cable)
