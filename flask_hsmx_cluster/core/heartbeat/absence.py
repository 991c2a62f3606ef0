"""Notices that this gateway serves again after an absence, during which the peer may have served unseen.

Only the peer can say whether it did. Every boot counts as an absence, so nothing is stored on disk. Shared memory
carries the state across a restart of the agent.
"""

import contextlib
import json
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from .. import values
from ..decision.model import Role, Start, Term
from ..health.alarms import Alarm
from ..i18n.sentence import Sentence
from ..linux import file_io
from ..linux.clock import machine_boot_id

if TYPE_CHECKING:
    from ..decision.core import Core

#: After a pause of up to this many seconds, a peer that was already silent is assumed not to have served.
MAX_PAUSE_S = 60.0


@dataclass(frozen=True)
class _Record:
    """The state that survives a restart of the agent.

    :param in_doubt: the peer may have served, and has not been heard since.
    :param alone_at: when this gateway last served while its peer was silent, in seconds on the boot clock.
    """

    boot_id: str
    in_doubt: bool = False
    alone_at: float | None = None


class AbsenceTracker:
    """Detects whether the peer may have served while this gateway was away, each second and at each role change.

    :param path: a file in shared memory.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._boot_id = machine_boot_id()
        self._record = _Record(self._boot_id)
        # The term in which this gateway last served, unless it has followed the peer since.
        self._term: Term | None = None

    def begin(self, start: Start, now: float) -> None:
        """Decide whether the peer may have served guests before this agent started."""
        self._record = self._load_record()
        self._term = start.adopt
        uninterrupted = start.claim or start.adopt is not None or self._paused_briefly(now)
        self._store_record(self._record.in_doubt or not uninterrupted, self._record.alone_at)

    def tick(self, core: Core, now: float) -> None:
        active = core.role is Role.ACTIVE
        if not core.plan.peer or core.is_peer_fresh():
            self._term = core.term if active else None
            self._store_record(in_doubt=False, alone_at=None)
        elif active:
            # A new term means that this gateway stalled, was cut off, or lost its addresses before the agent was back.
            interrupted = self._term not in (None, core.term) and not self._paused_briefly(now)
            self._term = core.term
            self._store_record(self._record.in_doubt or interrupted, now)

    def alarms(self, core: Core) -> Iterator[Alarm]:
        """Yield the absence alarm, unless the core already raises one for outdated data."""
        if not self._record.in_doubt or core.role is not Role.ACTIVE or core.newest.behind or core.newest.writes_wait():
            return
        peer = core.plan.peer_name
        text = Sentence(
            "This gateway serves, but %(peer)s may have newer data: it may have served while this gateway was away.",
            peer=peer,
        )
        if core.plan.data:
            remedy = Sentence(
                "Bring %(peer)s back. If both gateways have accepted writes, its own then go to quarantine.", peer=peer
            )
        else:  # the peer's settings and files may be newer
            remedy = Sentence("Bring %(peer)s back if you can, so that no data is missing.", peer=peer)
        yield Alarm("stale", "critical", text, remedy)

    def _paused_briefly(self, now: float) -> bool:
        return self._record.alone_at is not None and now - self._record.alone_at < MAX_PAUSE_S

    def _load_record(self) -> _Record:
        with contextlib.suppress(OSError, ValueError, RecursionError):
            record = values.read(_Record, json.loads(self._path.read_bytes()))
            if record.boot_id == self._boot_id:
                return record
        return _Record(self._boot_id)

    def _store_record(self, in_doubt: bool, alone_at: float | None) -> None:
        if (in_doubt, alone_at) == (self._record.in_doubt, self._record.alone_at):
            return
        self._record = _Record(self._boot_id, in_doubt, alone_at)
        with contextlib.suppress(OSError):  # if this write fails, storing the term fails too and reports the problem
            file_io.write(self._path, json.dumps(asdict(self._record)))
