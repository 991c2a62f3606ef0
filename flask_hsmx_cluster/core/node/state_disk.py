"""Checks that the agent's state directory can be written, as a readiness check and for an alarm.

After a disk error, Linux remounts the file system read-only and keeps running, so heartbeats don't show the fault.
"""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

from ...errors import cause_of
from ..health.alarms import Alarm
from ..health.proofs import Proof
from ..i18n.sentence import Sentence
from ..linux import file_io
from ..linux.clock import boot_time_s
from .manager import Manager
from .part import AgentPart
from .scheduler import Periodic

JOB = "write to the state disk"
#: Seconds between test writes, after a successful write and after a failed write.
WRITE_INTERVAL_S = 20.0
RETRY_INTERVAL_S = 5.0
#: The disk counts as hung if no write has completed for this many seconds.
MAX_WRITE_AGE_S = 50.0


class StateDiskManager(AgentPart, Manager):
    """Tests periodically that the state directory is writable."""

    IS_LISTED_FIRST = True
    URGENT_JOBS = (JOB,)

    _proof = Proof("state_disk", Sentence("State disk"))
    _write_started_at: float | None = None

    def periodic_jobs(self) -> Periodic:
        return {JOB: (lambda: WRITE_INTERVAL_S if self._proof.holds else RETRY_INTERVAL_S, self.probe)}

    def probe(self) -> str:
        """Make one write, and sync it to the disk."""
        store = self._store.path
        self._write_started_at = boot_time_s()
        try:
            _make_test_write(store)
        except OSError as error:
            holds = False
            error.filename = None  # a random file name in the error would make each failure look new
            text = Sentence("%(path)s cannot be written: %(why)s.", path=store.parent, why=cause_of(error))
        else:
            holds = True
            text = Sentence("A test write reached the disk.")
        self._proof = Proof("state_disk", self._proof.subject, holds, text, boot_time_s(), MAX_WRITE_AGE_S)
        self._write_started_at = None
        return text

    def proofs(self) -> Iterator[Proof]:
        if self._heartbeat.role == "passive":
            yield self._proof

    def alarms(self) -> Iterator[Alarm]:
        started_at = self._write_started_at
        if started_at is not None and boot_time_s() - started_at > MAX_WRITE_AGE_S - WRITE_INTERVAL_S:
            text: str = Sentence("The disk of %(path)s does not complete a write.", path=self._store.path.parent)
        elif self._proof.observed_at is not None and not self._proof.holds:
            text = self._proof.text
        else:
            return
        remedy = Sentence(
            "This gateway keeps no events or settings, and its agent may not start again. Read the kernel's log with "
            "`dmesg`, then repair, free or remount the disk."
        )
        yield Alarm("state_disk", "critical", text, remedy)


def _make_test_write(store: Path) -> None:
    """Touch and flush the store's directory.

    Creating a file writes five times as much to the disk. So a file is created only if the disk looks full or
    unwritable, to get the real error.

    :raises OSError: the write failed, or the store's file is missing (a new mount may hide it).
    """
    # Closing any descriptor of the store would release SQLite's lock, so the store is not opened.
    store.stat()
    space = os.statvfs(store.parent)
    if not (space.f_bavail and space.f_favail and os.access(store.parent, os.W_OK)):
        with tempfile.TemporaryFile(dir=store.parent, buffering=0) as file:
            file.write(bytes(512))
    os.utime(store.parent)
    file_io.flush(store.parent)
