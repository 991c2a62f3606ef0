"""The harmless first events that lead to the table's states."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from sample_app.lab import Gateway, LabError, join
from sample_app.lab.privileges import NO_CAPABILITIES, WEB_UID

from ...harms import HARMLESS, IMPAIRMENT, NUISANCE, Trait
from ...record import Write
from .. import firmware
from ..guests import Habit
from ..hotel import connect
from ..machine import Machine, fault
from .cables import pull_last_guest_port

#: The standby needs several seconds for this many rows.
_LARGE_WRITE_ROWS = 200_000
_MIGRATION_TIMEOUT_S = 180


@fault(NUISANCE, role="passive", needs="table", traits=Trait.HOLDS_COPY)
def tariffs_locked(machine: Machine) -> None:
    """The lock holds up the whole stream, and would not keep this gateway from selling."""
    machine.leave_transaction_open("LOCK price IN SHARE MODE")
    _import_prices(machine.peer(), 1)


@fault(NUISANCE, role="active", needs="table", traits=Trait.HOLDS_COPY)
def large_write(machine: Machine) -> None:
    _import_prices(machine, _LARGE_WRITE_ROWS)


@fault(NUISANCE, role="passive", needs="table", traits=Trait.HOLDS_COPY | Trait.NO_COPY)
def join_without_copy(machine: Machine) -> None:
    """A gateway with empty tables joins. After the checks of the join, a filter drops PostgreSQL's port."""
    lab = machine.lab
    gateway = machine.gateway
    gateway.call("leave")
    machine.sql(f"TRUNCATE metering, {', '.join(firmware.SHARED)}")
    hook = f'type filter hook ingress device "sync-{gateway.name}" priority 1'
    with ThreadPoolExecutor(1) as pool:
        joining = pool.submit(join, lab, gateway, lab.other(gateway).call("pairing_code")["code"])
        while not joining.done() and gateway.role() != "passive":
            time.sleep(0.01)
        lab.switch.run("nft", f"table netdev site {{ chain closed {{ {hook}; tcp dport 5432 drop; }}; }}")
    machine.on_undo(lab.switch.run, "nft", "delete table netdev site")
    joining.result()
    if machine.sql("SELECT 1 FROM sale LIMIT 1"):
        raise LabError("the first copy was faster than the filter")


@fault(IMPAIRMENT, role="active", needs="table", traits=Trait.HOLDS_COPY)
def migrated_alone(machine: Machine) -> None:
    """The other gateway is migrated as in the manual, and takes over. This one follows at the repair."""
    _migrate(machine.lab.other(machine.gateway))
    machine.on_undo(_migrate, machine.gateway)


@fault(IMPAIRMENT, needs="table", whole=True)
def slow_portal(machine: Machine) -> None:
    machine.guests.crowded = True
    machine.on_undo(setattr, machine.guests, "crowded", False)


@fault(HARMLESS, needs="table", whole=True)
def names_at_gateway(machine: Machine) -> None:
    _change_habit(machine, Habit.NAMES_AT_GATEWAY)


@fault(HARMLESS, needs="table", whole=True)
def names_outside(machine: Machine) -> None:
    _change_habit(machine, Habit.NAMES_OUTSIDE)


@fault(HARMLESS, needs="table", whole=True)
def udp_only(machine: Machine) -> None:
    _change_habit(machine, Habit.UDP_ONLY)


@fault(HARMLESS, needs="table", whole=True)
def empty_night(machine: Machine) -> None:
    _change_habit(machine, Habit.ASLEEP)


@fault(HARMLESS, needs="table", whole=True)
def dead_server(machine: Machine) -> None:
    machine.guests.televisions_on = True
    machine.on_undo(setattr, machine.guests, "televisions_on", False)


@fault(IMPAIRMENT, needs="idle_port")
def pull_unused_port(machine: Machine) -> None:
    pull_last_guest_port(machine)


def _change_habit(machine: Machine, habit: Habit) -> None:
    machine.on_undo(setattr, machine.guests, "habit", machine.guests.habit)
    machine.guests.habit = habit


def _import_prices(machine: Machine, rows: int) -> None:
    """Write them in one transaction. The first row stands for all in the audit."""
    with connect(machine.gateway, "hsmx") as connection:
        connection.execute("INSERT INTO price SELECT n, md5(n::text) FROM generate_series(1, %s::int) n", [rows])
    machine.record.writes.append(Write("price/1", machine.gateway.name, machine.now()))


def _migrate(gateway: Gateway) -> None:
    in_place = ["--in-place"] if gateway.role() == "active" else []
    if not in_place:
        gateway.call("maintenance", on=True)
    command = (sys.executable, "-m", "flask", "--app", gateway.app, "cluster", "migrate", *in_place)
    program = (sys.executable, "-c", "import firmware; firmware.migrate()")
    done = subprocess.run(
        gateway._command(WEB_UID, NO_CAPABILITIES, *command, "--", *program),
        cwd=gateway.directory,
        env=gateway._environment(),
        capture_output=True,
        text=True,
        timeout=_MIGRATION_TIMEOUT_S,
    )
    if done.returncode:
        raise LabError(f"the migration of {gateway.node_name} failed: {done.stdout} {done.stderr}")
    gateway.call("maintenance", on=False)
