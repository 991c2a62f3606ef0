"""After a failover, copies the former active gateway's last changes to the new one. This is called a *fetch*.

It runs in the files worker of the active gateway, when the peer offers changes (:mod:`.offers`). It is a three-way
merge, file by file, against the files with which this gateway became active (:mod:`.merge_base`).

The app and the services keep writing meanwhile. So rsync copies into a private directory, and a file moves from there
to its path only if this gateway has not changed that path. An interrupted fetch can be repeated safely.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import shutil
import signal
import stat
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from ...core.i18n.sentence import Sentence
from ...errors import ClusterError, cause_of
from ..config import FETCHED, TEMPORARY, Tree
from ..disk import renames
from ..disk.modes import apply_file_permissions, compute_permissions_of_copy, pin
from ..tracking.manifest import flush_file_system
from ..transport import dry_run
from ..transport.rsync import Source, pull
from ..worker_api import PullResult
from . import moves
from .archive import create_private_directory
from .holding import reserve_parking, restore_parked_files
from .merge_base import Copies, MergeBase, read_version
from .puller import Puller
from .sync_pass import SyncPass, report_write_errors, require_free_disk_space

#: Held while a merge base is recorded or loaded, so that a fetch waits for the record.
_recording = threading.Lock()
#: The name of a conflict file begins with at most this many bytes of the original's, which leaves room for its suffix.
_MAX_CONFLICT_STEM = 200


class _Conflict(Exception):
    """A file that the app has just used cannot move back to its path, and has this name now."""

    def __init__(self, name: bytes) -> None:
        self.name = name


class Fetcher(Puller):
    """The queue of fetches. It works like the queue of pulls, but runs only while this gateway is active."""

    RUNS_WHILE_PASSIVE = False

    def record_base(
        self, tree: Tree, since_ns: int, common_ns: float, copies: Copies, tombstones: Mapping[bytes, int]
    ) -> None:
        """Record the files with which this gateway became active. :class:`.MergeBase` explains the arguments."""
        with _recording, suppress(OSError, ClusterError):  # a fetch tries again, and reports the error
            file = self._files.get_merge_base_path(tree.name)
            MergeBase(file, self._files.locate(tree), since_ns, common_ns, copies, tombstones)

    def _pull_tree(self, tree: Tree, source: Source, repair: bool, result: PullResult) -> None:
        result.of = self._file_count(tree.name)
        common_ns = self.common_ns.get(tree.name, 0)
        # If no base was stored, each file that changed after the gateways were last equal counts as changed here.
        with _recording:
            base = MergeBase(self._files.get_merge_base_path(tree.name), tree, common_ns + 1, common_ns, {}, {})
        self._begin(FetchPass, tree, source, result).merge(base, repair)


class FetchPass(SyncPass):
    """One fetch. It adopts the peer's file, or its deletion, at each path that still matches the merge base."""

    def merge(self, base: MergeBase, repair: bool) -> None:
        """Merge the whole tree. With ``repair``, contents are compared too."""
        with report_write_errors(self._tree):
            restore_parked_files(self._tree.path)  # or they would count as deleted by this gateway
        dry = self._build_dry_run_command(checksum=repair, exact=True)
        changes = list(dry_run.items(self._rsync.run(dry, b"", self._result)))
        peer_items = {item.path: item for item in changes}
        coming = [item for item in changes if _is_wanted(self._tree, base, item)]
        gone = (item.path for item in changes if item.is_deleted or item.is_directory)
        leaving = moves.read_sizes(self._tree.path, filter(base.is_unchanged, gone))
        inbox = str(create_private_directory(Path(self._tree.path, FETCHED)))
        with report_write_errors(self._tree):
            if (coming or leaving) and not renames.can_rename_without_replacing(os.fsencode(inbox)):
                self._result.cannot_fetch = True
                return
        arrived = self._download(replace(self._tree, path=inbox), coming)
        unmoved = leaving.keys() - moves.find_moves(self._tree.path, leaving, arrived, inbox).keys()
        deleted = sorted(unmoved - _select_short_lived(self._tree, unmoved))
        if dry_run.deletions_need_approval(len(deleted), self._result.of, self._state.approved or 0):
            self._result.asks = len(deleted)
            self._result.examples = tuple(map(dry_run.printable_path, deleted[: dry_run.EXAMPLES]))
            leaving = dict.fromkeys(leaving.keys() - deleted, 0)
        with self._archive_replaced_and_deleted_files() as (directory, _):
            holding = os.fsencode(os.path.relpath(directory, self._tree.path))
            try:
                for path in leaving:
                    with self._change(path):
                        _delete(self._tree.path, path, holding, base, peer_items)
                for path in arrived:
                    with self._change(path):
                        self._result.in_use |= not _install(self._tree.path, path, holding, base, peer_items)
            finally:
                # Flush now, because the peer stops protecting its originals once the fetch is reported.
                flush_file_system(os.fsencode(self._tree.path))
                base.store()
        shutil.rmtree(inbox)
        self._state.approved = None

    def _download(self, inbox: Tree, coming: list[dry_run.RsyncItem]) -> dict[bytes, int]:
        """Copy files into the private directory, and return the size of each that has arrived."""
        self._progress.of_files = len(coming)
        self._progress.of_size = sum(item.size for item in coming)
        if not coming:
            return {}
        for item in coming:  # A pass that was cut short may have left another version here.
            with suppress(OSError):
                os.unlink(os.path.join(os.fsencode(inbox.path), item.path))
        require_free_disk_space(inbox, self._progress.of_size)
        Path(inbox.path, TEMPORARY).mkdir(exist_ok=True)
        argv = pull(self._rsync.program, self._source, inbox, *self._get_rule_files(), paths=True)
        self._transfer_files(argv, inbox, [], b"".join(item.path + b"\0" for item in coming))
        self._result.partly = self._apply_file_permissions(inbox, coming) or self._result.partly
        return moves.read_sizes(inbox.path, (item.path for item in coming))

    @contextmanager
    def _change(self, path: bytes) -> Iterator[None]:
        """Guard the change of one path, so that its failure is recorded and the other paths still get their turn."""
        self._rsync.abort_if_stopped()
        try:
            yield
        except (FileExistsError, FileNotFoundError, NotADirectoryError):
            pass  # a change of this gateway is in the way, and wins
        except _Conflict as conflict:
            kept = dry_run.printable_path(os.path.join(os.path.dirname(path), conflict.name))
            self._result.conflicts += (str(Path(self._tree.path, kept)),)
        except OSError as error:
            name = Path(self._tree.path, dry_run.printable_path(path))
            self._result.partly = Sentence("%(path)s cannot be written: %(why)s.", path=name, why=cause_of(error))


def _select_short_lived(tree: Tree, paths: Iterable[bytes]) -> set[bytes]:
    """Return the recently saved files among these, if they are few. As in a pull, deleting them needs no approval."""
    young = []
    for path in paths:
        with suppress(OSError):
            saved = os.lstat(os.path.join(os.fsencode(tree.path), path)).st_mtime
            if abs(time.time() - saved) < dry_run.DELETION_WINDOW_S:
                young.append(path)
    return set(young) if len(young) <= dry_run.ROUTINE_DELETIONS else set()


def _is_wanted(tree: Tree, base: MergeBase, item: dry_run.RsyncItem) -> bool:
    """Return whether the peer has another content or mode for a file that this gateway has left alone."""
    if not stat.S_ISREG(item.mode):
        return False
    with suppress(OSError):
        mode = os.lstat(os.path.join(os.fsencode(tree.path), item.path)).st_mode
        if stat.S_ISDIR(mode):
            return True  # the peer's file can take this path if the fetch deletes the directory
        if not item.is_received and compute_permissions_of_copy(mode) == compute_permissions_of_copy(item.mode):
            return False
    return base.may_replace(item.path)


def _is_idle(path: bytes, version: str) -> bool:
    """Return whether a file has this version, and no program has it open for writing.

    A program such as a DHCP server would lose its later writes if its open file were replaced. The test is to ask for a
    read lease (see fcntl(2)), which the kernel refuses while the file has a writer.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        # If a writer opens the file now, the kernel sends a signal. SIGIO, the default, would end this process.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except BlockingIOError:
        return False
    except OSError:
        pass  # The file system has no leases, or the file is another user's and the agent's unit lacks CAP_LEASE.
    finally:
        os.close(descriptor)
    return read_version(path) == version


def _was_touched(path: bytes, version: str) -> bool:
    """Return whether a program has opened, changed or replaced a file that was idle."""
    # The version comes first, because the agent may be unable to open a replacement.
    return read_version(path) != version or not _is_idle(path, version)


@contextmanager
def _keep_as_conflict_if_refused(held: bytes, place: bytes) -> Iterator[None]:
    """Guard the way back of a file that the app has just used. If that is refused, rename it to lie beside its path.

    It is not archived, because that may take a copy, which would lack what the app has yet to write.
    """
    try:
        yield
    except PermissionError:
        directory, name = os.path.split(place)
        name = b"%b.conflict-%b" % (name[:_MAX_CONFLICT_STEM], secrets.token_hex(8).encode())
        os.rename(held, os.path.join(directory, name))
        raise _Conflict(name) from None


def _list_parents(path: bytes) -> Iterator[bytes]:
    while path := os.path.dirname(path):
        yield path


def _delete(
    root: str, path: bytes, holding: bytes, base: MergeBase, peer_items: Mapping[bytes, dry_run.RsyncItem]
) -> None:
    """Move a file that the peer has deleted into the holding directory, unless it is open or has changed here."""
    with pin(root, path) as place, pin(root, os.path.join(holding, path), create=True) as held:
        if not _is_idle(place, base.versions[path]):
            return
        os.rename(place, held)
        if _was_touched(held, base.versions[path]):
            with _keep_as_conflict_if_refused(held, place):
                renames.rename_without_replacing(held, place)
            return
    del base.versions[path]
    for parent in _list_parents(path):
        if parent in peer_items and not stat.S_ISDIR(peer_items[parent].mode):
            with suppress(OSError), pin(root, parent) as place:  # it stays unless it is empty
                os.rmdir(place)


def _install(
    root: str, path: bytes, holding: bytes, base: MergeBase, peer_items: Mapping[bytes, dry_run.RsyncItem]
) -> bool:
    """Move a fetched file to its path. Return False if the outdated file stays there, because it is open."""
    with pin(root, path, create=True) as place, pin(root, os.path.join(FETCHED.encode(), path)) as fetched:
        for parent in _list_parents(path):
            if parent in peer_items and peer_items[parent].update == "c":
                apply_file_permissions(root, parent, peer_items[parent].mode)
        version = read_version(fetched) or ""
        saved_ns = os.lstat(fetched).st_mtime_ns
        base.drop_superseded_change(path, saved_ns)
        if path not in base.versions:
            renames.rename_without_replacing(fetched, place)
        elif _is_idle(place, base.versions[path]):
            with (
                pin(root, os.path.join(holding, path), create=True) as held,
                reserve_parking(root, path, holding) as parked,
            ):
                os.rename(fetched, held)
                renames.exchange(held, place, parked)
                # If the app has just used the old file, it gets that back, unless it has saved a newer one already.
                if _was_touched(held, base.versions[path]) and os.lstat(place).st_mtime_ns == saved_ns:
                    with _keep_as_conflict_if_refused(held, place):
                        renames.exchange(held, place, parked)
        if base.is_unchanged(path):
            return False
        base.versions[path] = version
        return True
