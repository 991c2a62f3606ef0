"""What the next agent must know: where the peer used to be heard, and that its own start is planned.

Without this, a switch that has failed would look like one that has always isolated its ports. A reboot forgets it all,
so that a site can begin to isolate them.
"""

import contextlib
import json
from dataclasses import asdict, dataclass
from pathlib import Path

from .. import values
from ..decision.core import Core
from ..linux import file_io
from ..linux.clock import machine_boot_id


@dataclass(frozen=True)
class _Record:
    """Times are seconds on the boot clock.

    :param silent_since: each path over a switch that has carried heartbeats, with None if it still does.
    :param lost_ports: the ports that the spare no longer reaches, each with the time at which it last did.
    :param restart_until: when the next agent is due; 0 if no restart is planned.
    """

    boot_id: str
    peer: str
    silent_since: dict[str, float | None]
    lost_ports: dict[str, float | None]
    restart_until: float


class RestartMemory:
    """Keeps that knowledge in a file in shared memory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._boot_id = machine_boot_id()
        self._saved: _Record | None = None

    def save(self, core: Core) -> None:
        silent_since = {
            name: path.heard_at if path.silent_s(core.now) > core.plan.timing.path_down_s else None
            for name, path in core.paths.items()
            if path.heard_at is not None and not path.path.direct
        }
        lost_ports = {name: core.ports[name].both_ways_at for name in core.ports_without_peer() if core.is_active()}
        restart_until = core.now + core.restart.within_s if core.restart.over else 0.0
        record = _Record(self._boot_id, core.plan.peer, silent_since, lost_ports, restart_until)
        if record != self._saved:
            with contextlib.suppress(OSError):  # storing the term fails too, and reports the problem
                file_io.write(self._path, json.dumps(asdict(record)))
                self._saved = record

    def restore(self, core: Core) -> None:
        """Give a new core the previous agent's knowledge."""
        try:
            record = values.read(_Record, json.loads(self._path.read_bytes()))
        except OSError, ValueError, RecursionError:
            return
        if (record.boot_id, record.peer) != (self._boot_id, core.plan.peer):
            return
        for name in record.silent_since.keys() & core.paths.keys():
            core.paths[name].heard_at = record.silent_since[name] or core.now - core.plan.timing.path_down_s
        for name in record.lost_ports.keys() & core.ports.keys():
            core.ports[name].both_ways_at = record.lost_ports[name]
        if core.now < record.restart_until:
            core.restart.on_back_in_time()
