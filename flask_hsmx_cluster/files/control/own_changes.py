"""Remembers on disk which directories this gateway has changed while it was active, and the peer has not copied.

The agent (:mod:`.offers`) protects these *own changes* after a failover. Any other difference, as from a power cut or a
restored disk, is overwritten with the active gateway's files. Digests (hashes of a whole directory) tell the two apart.
An argument named ``own`` has this gateway's current digest of each directory.
"""

import json
import logging
import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated

from ...core import values
from ...core.linux import file_io
from ...core.logs import FailureLog
from ...core.values import OMIT_DEFAULT
from ...errors import cause_of
from ..peer_api import TreeDetails
from .sync_state import SyncState

log = logging.getLogger(__name__)
#: As ``written``, this matches every digest: whatever the directory holds counts as newer than the peer's copy.
_ANY = "*"
#: As ``common``, this says that the peer has never had a complete copy, so whatever it holds counts as older.
NO_COPY = "none"
#: As ``written``, this matches no digest: the gateway stopped before it could scan the directory.
_UNKNOWN = "unknown"


@dataclass(frozen=True)
class _Digests:
    """The record of one directory.

    :param common: the last digest that both gateways had.
    :param written: the last digest that this gateway had while it was active.
    :param common_ns: the latest ``ctime`` of this gateway's files when it had the common digest.
    :param is_offered: the changes are kept until the active gateway has fetched them.
    :param is_handed_over: this gateway gave up the active role in sync, so the peer has the rows that name these files.
    :param is_unfetched: this gateway has been active, and neither a fetch nor a complete pull has followed.
    :param is_joining: the directory is as it was before the join, whose operator has agreed that it is archived.
    """

    common: str = ""
    written: str = ""
    common_ns: int = 0
    is_offered: bool = False
    is_handed_over: bool = False
    is_unfetched: bool = False
    is_joining: Annotated[bool, OMIT_DEFAULT] = False


class OwnChanges:
    """Tells this gateway's own changes from other differences, such as files that a power cut has emptied.

    :param path: the file that keeps the digests.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._trees: dict[str, _Digests] = {}
        self._lagging: dict[str, str | None] = {}  # the peer's digests that differed at the last record
        self._lock = threading.Lock()
        self._failure_log = FailureLog(log, "The digests of the shared directories are stored again")
        with suppress(OSError, ValueError, RecursionError):
            self._trees = values.read(dict[str, _Digests], json.loads(path.read_bytes()))

    def record_no_peer(self, originals: Iterable[str], replaced: Iterable[str] = ()) -> None:
        """Forget a former peer.

        :param originals: the directories that the next peer must copy from here.
        :param replaced: those that a join would replace.
        """
        with self._lock:
            joining = dict.fromkeys(replaced, _Digests(is_joining=True))
            self._store(joining | dict.fromkeys(originals, _Digests(NO_COPY, _ANY)))

    def record(self, state: SyncState, is_active: bool, is_alone: bool) -> None:
        """Record both gateways' latest digests.

        While the peer is away (``is_alone``) or has stopped copying, every later write counts as an own change too.
        """
        with self._lock:
            trees = dict(self._trees)
            for name, own in state.report.trees.items():
                known = trees.get(name, _Digests())
                is_pulled = name in state.evidence and state.evidence[name].is_complete
                is_unfetched = is_active or (known.is_unfetched and not is_pulled)
                peer_digest = state.peer_digests.get(name)
                if own.digest == peer_digest:
                    known = _Digests(own.digest, own.digest, own.changed_ns)
                elif known.common == NO_COPY and peer_digest and state.details.get(name, TreeDetails()).complete:
                    known = _Digests(peer_digest)  # a directory that is written without a pause is never equal
                is_stuck = own.digest != peer_digest and self._lagging.get(name) == peer_digest is not None
                self._lagging[name] = None if own.digest == peer_digest else peer_digest
                written = _ANY if is_alone or is_stuck or known.common == NO_COPY else own.digest
                if is_active:
                    known = _Digests(known.common, written, known.common_ns)
                is_joining = known.is_joining and name not in state.report.pulled_at
                trees[name] = replace(known, is_unfetched=is_unfetched, is_joining=is_joining)
            self._store(trees)

    def record_end_of_term(self, state: SyncState, is_in_sync: bool) -> None:
        """Count whatever the directories hold as own changes, because the last digests may predate the last write.

        :param is_in_sync: the peer has every row that was confirmed in the term.
        """
        with self._lock:
            trees = dict(self._trees)
            for name, known in self._trees.items():
                common = known.common
                peer_digest = state.peer_digests.get(name, "")
                # The digests of a directory that changes constantly may never match. If one gateway has made a complete
                # copy of the other's, the peer's last digest serves as the common one.
                has_peer_copy = state.details.get(name, TreeDetails()).complete
                is_first_term = not common and name in state.report.complete
                if state.matches(name) or (is_in_sync and peer_digest and (has_peer_copy or is_first_term)):
                    common = peer_digest
                is_handed_over = is_in_sync and bool(common)
                trees[name] = _Digests(
                    common, _ANY, known.common_ns, is_handed_over=is_handed_over, is_unfetched=not is_handed_over
                )
            self._store(trees)

    def record_stop(self, own: Mapping[str, str]) -> None:
        """Record the digests with which this gateway stops. Files that are restored meanwhile are no own changes."""
        with self._lock:
            trees = dict(self._trees)
            for name in self.list_handed_over():
                known = trees[name]
                written = own.get(name) or known.common
                trees[name] = replace(known, written=written, is_handed_over=written != known.common)
            self._store(trees)

    def record_unscanned_at_stop(self) -> None:
        """Give up the changes of each directory that could not be scanned before the stop.

        Without its last digest, the next start could not tell those changes from the files of a restored disk.
        """
        with self._lock:
            unscanned = (name for name in self.list_handed_over() if self._trees[name].written == _ANY)
            self._store(self._trees | {name: replace(self._trees[name], written=_UNKNOWN) for name in unscanned})

    def record_pull(self, names: Iterable[str], own: Mapping[str, str]) -> list[str]:
        """Note that these directories get the peer's files, which are no own changes.

        Return those whose last changes were to be fetched, and are now archived.
        """
        changed = self.list_changed(own)
        lost = []
        for name in self._trees.keys() & names:
            known = self._trees[name]
            if known.is_handed_over and own.get(name) != known.common:
                lost.append(name)
            if known.is_handed_over or (known.written == _ANY and name not in changed):
                self.release(name, is_unfetched=known.is_unfetched or name in lost)
        return lost

    def list_handed_over(self) -> list[str]:
        return [name for name, known in self._trees.items() if known.is_handed_over]

    def list_unfetched(self) -> tuple[str, ...]:
        return tuple(name for name, known in self._trees.items() if known.is_unfetched)

    def list_joining(self) -> tuple[str, ...]:
        return tuple(name for name, known in self._trees.items() if known.is_joining)

    def offer(self, own: Mapping[str, str]) -> None:
        """Keep the own changes until the active gateway has fetched them."""
        with self._lock:
            # A directory that was handed over is included even if unchanged: a running web request may yet save a file.
            names = (*self.list_changed(own), *self.list_handed_over())
            offered = {name: replace(self._trees[name], is_offered=True) for name in names}
            self._store(self._trees | offered)

    def list_offered(self, own: Mapping[str, str]) -> list[str]:
        return [name for name in self.list_changed(own) if self._trees[name].is_offered]

    def release(self, name: str, is_unfetched: bool = False) -> bool:
        """Let the peer's files replace a directory's changes. Return whether the peer may have lacked some."""
        with self._lock:
            known = self._trees[name]
            released = _Digests(known.common, known.common, known.common_ns, is_unfetched=is_unfetched)
            self._store(self._trees | {name: released})
        return known.written == _ANY

    def _store(self, trees: dict[str, _Digests]) -> None:
        if trees != self._trees:
            self._trees = trees
            try:
                file_io.make_directory(self._path.parent, 0o700)
                file_io.write(self._path, json.dumps({name: values.write(each) for name, each in trees.items()}))
            except OSError as error:
                self._failure_log.failed(f"The digests of the shared directories cannot be stored: {cause_of(error)}")
            else:
                self._failure_log.over()

    def list_common_times(self) -> dict[str, int]:
        """Return for each directory the ``ctime`` after which a file may never have reached the peer."""
        return {name: known.common_ns for name, known in self._trees.items() if known.common_ns}

    def list_changed(self, own: Mapping[str, str]) -> dict[str, str]:
        """Return the last common digest of each directory with own changes.

        A directory that is missing from ``own`` has not been scanned yet. It is included if it may have such changes.
        """
        return {
            name: known.common
            for name, known in self._trees.items()
            if known.common not in ("", known.written, own.get(name))
            and known.written in (_ANY, own.get(name, known.written))
        }
