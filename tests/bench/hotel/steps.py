"""Where the milliseconds of a failover go."""

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from sample_app.lab import Gateway
from sample_app.lab.privileges import AGENT_UID, REPOSITORY


class Step(NamedTuple):
    """Something that happened, on the monotonic clock."""

    at: float
    who: str
    what: str


def record_steps(gateway: Gateway) -> None:
    """Let a gateway's agent record its steps from its next start on."""
    file = _get_file(gateway)
    file.touch()
    file.chmod(0o666)
    path = f"{Path(__file__).with_name('preload')}:{gateway.environment.get('PYTHONPATH', REPOSITORY)}"
    gateway.started_by[AGENT_UID] = ("env", f"PYTHONPATH={path}", f"BENCH_STEPS={file}")


def read_steps(gateway: Gateway, who: str) -> Iterator[Step]:
    """Yield the steps that a gateway's agent has recorded; none for keepalived."""
    file = _get_file(gateway)
    for line in file.read_text().splitlines() if file.exists() else ():
        at, what = line.split()
        yield Step(float(at), who, what)


def _get_file(gateway: Gateway) -> Path:
    return gateway.directory / "steps"
