"""What the deeds share: their form, whom they can strike, and programs that go on until they are ended."""

from __future__ import annotations

import subprocess
from collections.abc import Callable

from sample_app.lab import Gateway, LabError
from sample_app.lab.postgres import ended

from ..site import Site

#: What is done to a site and a gateway; ``amount`` is from 0 to 1. A text that it returns says what was struck.
Do = Callable[[Site, Gateway, float], object]
#: Each kind's deed, and what undoes it.
Deeds = dict[str, tuple[Do, Do]]


def nothing(*_: object) -> None:
    """Undo what is over when it is done."""


def require_power(site: Site, gateway: Gateway) -> None:
    """Let nothing be done to a machine that is off.

    :raises LabError: it is.
    """
    if gateway in site.off:
        raise LabError(f"{gateway.node_name} has no power")


def start_again(*names: str) -> Do:
    """Return what starts programs that have ended, see :meth:`Site.start_again`."""
    return lambda site, gateway, _: site.start_again(gateway, *names)


def between(limits: tuple[float, float], amount: float) -> float:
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
