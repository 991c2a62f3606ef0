"""Each kind of fault as it is done to a site and undone, and the healing of whatever is left."""

from __future__ import annotations

import signal

from sample_app.lab import Gateway

from .injectors import database, machine, operators, processes, wires
from .kinds import possible
from .site import Site

INJECTORS = machine.INJECTORS | wires.INJECTORS | processes.INJECTORS | database.INJECTORS | operators.INJECTORS


def begin(site: Site, kind: str, gateway: Gateway, amount: float) -> str:
    """Do it, and return what was struck, where the kind does not say that.

    :raises LabError: this lab cannot, or what it strikes is not there now.
    """
    struck = INJECTORS[kind][0](site, gateway, amount)
    return struck if isinstance(struck, str) else ""


def end(site: Site, kind: str, gateway: Gateway) -> None:
    """Undo it, as far as it is still to be undone."""
    INJECTORS[kind][1](site, gateway, 0.0)


def heal(site: Site) -> None:
    """Undo whatever is left of any fault, and wait until every process answers.

    :raises LabError: something does not start.
    """
    for kind in possible(site.arbiter_use):
        if kind not in operators.INJECTORS:
            for gateway in site.lab.gateways:
                end(site, kind, gateway)
    for gateway in site.lab.gateways:
        site.signal(gateway.namespace.pids(), signal.SIGCONT)
        site.start_again(gateway, "database", "agent", "web", "https", "sshd")
    for gateway in site.lab.gateways:
        gateway.wait_until_ready()
    for kind in operators.INJECTORS:  # an agent that was away could not be told before
        for gateway in site.lab.gateways:
            end(site, kind, gateway)
