"""The tour: forms a cluster in the lab, breaks it in a few ways, and tells what a client and a guest saw."""

import json
import math
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass

from ..lab import CommandFailed, Gateway, Lab, LabError, Pinger, form, wait_for_roles
from ..lab.guest import Guest, sell_voucher
from ..lab.namespace import TIMEOUT_S
from ..machines import APP, Machines

#: How long a gateway that came back is watched for a fail-back that must not happen, s.
FAILBACK_WATCH_DURATION_S = 4
#: The firmware's limit for a guest is 10 Mbit/s. A download that is faster than this had none.
UNLIMITED_MBIT = 12


@dataclass(frozen=True)
class GuestState:
    """The guest's state after a step: repeated portal redirects, download speed, and accounted time."""

    logins_lost: int
    mbit: float
    accounted_s: int

    @classmethod
    def measure(cls, guest: Guest) -> GuestState:
        """Measure the guest's state.

        :raises LabError: login, limit or accounting did not go on.
        """
        guest.wait_until_served()
        stay = cls(guest.logins_lost, round(guest.mbit(), 1), guest.records()[-1].seconds)
        if stay.logins_lost or stay.mbit > UNLIMITED_MBIT:
            raise LabError(f"the guest has lost the login or the limit: {stay}")
        if not guest.accounted_once():
            raise LabError(f"the guest is not accounted once: {guest.records()}")
        return stay


@dataclass(frozen=True)
class Step:
    """The result of one step of the demo tour.

    :param step: what was done.
    :param held: whether roles, addresses, data and the guest ended up as expected.
    :param outage_ms: the longest time without an answer around it, as the client saw it; None where nobody asked.
    :param active: the active gateway afterwards.
    """

    step: str
    held: bool
    outage_ms: float | None
    active: str
    problem: str = ""
    guest: GuestState | None = None


class Tour:
    """A scripted demonstration of failovers in a running lab."""

    def __init__(self, lab: Lab, machines: Machines) -> None:
        self.lab = lab
        self.machines = machines
        self.steps: list[Step] = []

    def run(self, say: Callable[[str], None]) -> list[Step]:
        """Run the steps in order, and stop at the first failure."""
        a = self.lab.a
        b = self.lab.b
        faults = self.lab.faults
        say("form the cluster: `flask cluster create` on gateway A, `flask cluster join` on gateway B")
        if not self._form(say):
            return self.steps
        with Pinger(self.lab.client, self.lab.virtual_ip) as pinger:
            pinger.wait_for_reply(time.monotonic())
            plan: list[tuple[str, Callable[[], float], Gateway, bool]] = [
                ("power off the active, A", lambda: faults.power_off(a), b, False),
                ("bring A back: no fail-back", lambda: self.machines.power_on(a), b, True),
                ("fail over by request, to A", lambda: self._fail_over(b), a, True),
                ("pull the LAN cable of the active, A", lambda: faults.pull(a, "lan"), b, False),
                ("plug it again: no fail-back", lambda: faults.plug(a, "lan"), b, True),
            ]
            for step, act, active, both in plan:
                say(step)
                if not self._run_step(pinger, step, act, active, both):
                    break
        return self.steps

    def _form(self, say: Callable[[str], None]) -> bool:
        problem = ""
        stay = None
        try:
            form(self.lab, ipv6=False)
            self._expect(self.lab.a, both=True)
            say("a guest logs in at the portal with a voucher, and surfs from now on")
            stay = GuestState.measure(self.machines.check_in())
        except (LabError, CommandFailed) as error:
            problem = str(error)
        self.steps.append(Step("form the cluster", not problem, None, self._find_active(), problem, stay))
        return not problem

    def _run_step(self, pinger: Pinger, step: str, act: Callable[[], float], active: Gateway, both: bool) -> bool:
        """Do one step.

        :param active: who has to be the active afterwards.
        :param both: the other one has to be passive, ready and without the address; else it may be anything but active.
        """
        problem = ""
        outage = stay = None
        try:
            voucher = self._sell_voucher()
            at = act()
            self._expect(active, both)
            if "no fail-back" in step:
                time.sleep(FAILBACK_WATCH_DURATION_S)
                self._expect(active, both)
            until = time.monotonic()
            pinger.wait_for_reply(until)  # the client's outage ends only with this reply
            outage = pinger.outage_ms(at, within_s=until - at)
            if not self._is_voucher_valid(voucher, active):
                raise LabError(f"voucher {voucher}, sold a moment before, is not valid on {active.node_name}")
            stay = GuestState.measure(self.machines.guest) if self.machines.guest else None
        except (LabError, CommandFailed) as error:
            problem = str(error)
        measured = round(outage, 1) if outage is not None and math.isfinite(outage) else None
        self.steps.append(Step(step, not problem, measured, self._find_active(), problem, stay))
        return not problem

    def _sell_voucher(self) -> str:
        """Sell a voucher on the active gateway, as its firmware does, and return the code."""
        (active,) = (gateway for gateway in self.lab.gateways if gateway.role() == "active")
        return sell_voucher(active, "sold during the tour")

    def _is_voucher_valid(self, voucher: str, gateway: Gateway) -> bool:
        with gateway.postgres_in_place().connect(user="hsmx") as connection:
            return connection.execute("SELECT 1 FROM voucher WHERE code = %s", (voucher,)).fetchone() is not None

    def _fail_over(self, gateway: Gateway) -> float:
        at = time.monotonic()
        gateway.cli("failover")
        return at

    def _expect(self, active: Gateway, both: bool) -> None:
        if both:
            wait_for_roles(self.lab, active=active)
        other = self.lab.other(active)
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            problems = self._list_problems(active, other)
            if not problems:
                return
            if time.monotonic() > deadline:
                raise LabError("; ".join(problems))
            time.sleep(0.1)

    def _list_problems(self, active: Gateway, other: Gateway) -> list[str]:
        address = self.lab.virtual_ip
        checks = (
            (active.role() == "active", f"{active.node_name} is {active.role()}, not active"),
            (active.holds(address), f"{active.node_name} does not hold {address}"),
            (other.role() != "active", f"{other.node_name} is active as well"),
            (not other.holds(address), f"{other.node_name} still holds {address}"),
        )
        return [problem for fine, problem in checks if not fine]

    def _find_active(self) -> str:
        active = [gateway.name.upper() for gateway in self.lab.gateways if gateway.role() == "active"]
        return " and ".join(active) or "none"


def run(as_json: bool) -> int:
    """Run the tour in a new lab, print the results, and return the exit status."""

    def say(text: str) -> None:
        print(f"  ... {text}", file=sys.stderr, flush=True)

    with Lab(app=APP, postgres=True, wan=True) as lab:
        machines = Machines(lab, portal=True)
        try:
            say("start two gateways, a client and a router")
            machines.start()
            steps = Tour(lab, machines).run(say)
        finally:
            machines.close()
    print(json.dumps({"steps": [asdict(step) for step in steps]}, indent=2) if as_json else format_table(steps))
    return 0 if steps and all(step.held for step in steps) and len(steps) == 6 else 1


def format_table(steps: list[Step]) -> str:
    """Return the steps as a table for people."""
    width = max(len(step.step) for step in steps)
    lines = [
        f"{'step':{width}}  {'held':4}  {'outage':>9}  active  the guest",
        f"{'':-<{width}}  ----  ---------  ------  ---------",
    ]
    for step in steps:
        outage = "-" if step.outage_ms is None else f"{step.outage_ms:.0f} ms"
        guest = f"logged in, {step.guest.mbit} Mbit/s, {step.guest.accounted_s} s accounted" if step.guest else "-"
        lines.append(f"{step.step:{width}}  {'yes' if step.held else 'NO':4}  {outage:>9}  {step.active:6}  {guest}")
        if step.problem:
            lines.append(f"    {step.problem.splitlines()[0]}")
    return "\n".join(lines)
