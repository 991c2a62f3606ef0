"""What operators do while the pair runs."""

from sample_app.lab import join

from ...harms import HARMLESS, NUISANCE, REQUEST, Trait
from ..hotel import change_settings
from ..machine import Machine, fault


@fault(REQUEST, role="active", longest_s=1)
def failover(machine: Machine) -> None:
    machine.gateway.call("failover")


@fault(REQUEST, alone=True, traits=Trait.MAINTENANCE)
def maintenance(machine: Machine) -> None:
    machine.gateway.call("maintenance", on=True, duration_s=600)
    machine.on_undo(lambda: machine.gateway.call("maintenance", on=False))


@fault(HARMLESS, role="active", alone=True)
def settings(machine: Machine) -> None:
    alias = {"address": f"10.0.0.{machine.choose(range(101, 200))}/24", "port": "lan0", "note": ""}
    change_settings(machine.gateway, aliases=[alias])
    machine.on_undo(lambda: change_settings(machine.gateway, aliases=[]))


@fault(NUISANCE, role="passive", alone=True, longest_s=5)
def leave(machine: Machine) -> None:
    active = machine.lab.other(machine.gateway)
    machine.gateway.call("leave")
    machine.on_undo(lambda: join(machine.lab, machine.gateway, active.call("pairing_code")["code"]))
