"""The types of the fault injectors, and their helpers for power checks and background programs."""

from __future__ import annotations

import subprocess
from collections.abc import Callable

from sample_app.lab import Gateway, LabError
from sample_app.lab.postgres import ended

from ..site import Site

#: Injects or undoes a fault on a gateway; ``amount`` is from 0 to 1. It may return a text that names what was hit.
FaultAction = Callable[[Site, Gateway, float], object]
#: By kind of fault: the action that injects it, and the action that undoes it.
Injectors = dict[str, tuple[FaultAction, FaultAction]]


def do_nothing(*_: object) -> None:
    """The undo action of a fault that leaves nothing behind."""


def require_power(site: Site, gateway: Gateway) -> None:
    """Refuse to inject a fault into a gateway without power.

    :raises LabError: the gateway is switched off.
    """
    if gateway in site.off:
        raise LabError(f"{gateway.node_name} has no power")


def start_again(*names: str) -> FaultAction:
    """Return what starts programs that have ended, see :meth:`Site.start_again`."""
    return lambda site, gateway, _: site.start_again(gateway, *names)


def interpolate(limits: tuple[float, float], amount: float) -> float:
    return limits[0] + (limits[1] - limits[0]) * amount


def start(*argv: str, stdin: int = subprocess.DEVNULL) -> subprocess.Popen[bytes]:
    return subprocess.Popen(argv, stdin=stdin, stdout=subprocess.PIPE, start_new_session=True)


def begin_program(site: Site, kind: str, *argv: str) -> None:
    """Start a program that says when it is ready.

    :raises LabError: it does not.
    """
    program = start(*argv, stdin=subprocess.PIPE)
    site.programs[kind] = [program]
    assert program.stdout
    if program.stdout.readline() != b"ready\n":
        raise LabError(f"{' '.join(argv[1:3])} did not start")


def end_programs(site: Site, kind: str) -> None:
    """End the programs of a kind, if there are any."""
    for program in site.programs.pop(kind, []):
        program.kill()
        program.communicate()
        assert ended(program.pid)
