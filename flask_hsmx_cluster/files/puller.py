"""Pulls files from the peer with rsync: one pass at a time per tree, over the first link that works."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from ..core.i18n.sentence import Sentence, join_sentences, replace_unprintable
from ..core.linux.clock import boot_time_s
from ..errors import ClusterError, cause_of
from ..services.subprocesses import signal_process_group, start_process
from . import dry_run, moves
from .archive import Archive, create_private_directory
from .config import FETCHED, HOLDING, STAGING, TEMPORARY, Tree, compile_exclusions
from .manifest import FileVersionStamp
from .modes import apply_file_permissions
from .rsync import Source, pull
from .state_files import StateFiles
from .sync_state import ACCESS_REMEDY
from .walk import walk
from .worker_api import PullProgress, PullResult, WorkerReport

log = logging.getLogger(__name__)
#: rsync's exit codes.
_OK = 0
_PARTIAL = 23
_VANISHED = 24
_DELETE_LIMIT = 25
#: Exit codes for local errors (disk, arguments), which another link would not fix.
_LOCAL_ERRORS = (1, 3, 4, 11, 13, 22)
_MAX_LINE_LENGTH = 16384
#: With more queued paths than this, a full pass is run instead.
MAX_PATHS = 2000
#: At most this many directories are copied at once. Each uses up to two of the 8 connections that the peer accepts.
MAX_CONCURRENT_PASSES = 4
#: An aborted pass gets this many seconds to record what it has copied.
ABORT_TIMEOUT_S = 0.5
#: These rsync errors are harmless: a file truncated during the transfer is copied again later.
#: Errors about the permissions of rsync's backup directories are harmless too.
_HARMLESS = re.compile(
    rb"read errors mapping .*\(61\)$|failed verification|^rsync error: some files|failed to set permissions on .*"
    + re.escape(HOLDING.encode())
)


class SourceUnreachable(ClusterError):
    """The peer is unreachable over this link, or the connection was lost."""


class SyncPassAborted(ClusterError):
    """The pass was aborted because this gateway's role has changed."""


class Puller:
    """Updates the local copies while this gateway is passive.

    :param count_files: returns the number of local files in a tree; blocks until its first scan.
    :param on_done: called with a tree's name after each pass.
    """

    RUNS_WHILE_PASSIVE = True

    def __init__(
        self,
        rsync: str,
        state: StateFiles,
        count_files: Callable[[str], int],
        on_done: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._rsync = rsync
        self._state = state
        self._file_count = count_files
        self._on_done = on_done
        self._lock = threading.Condition()
        self._trees: dict[str, Tree] = {}
        self._sources: Sequence[Source] = ()
        # The queued synchronisations, oldest first. Each key is the tree's name and whether the whole tree is covered.
        self._queued: dict[tuple[str, bool], set[str] | None] = {}
        self._repair: set[str] = set()
        self._fresh: set[str] = set()  # trees not fully synchronised since this gateway became passive
        # The trees whose last full synchronisation copied everything, with no failure since.
        self._complete: set[str] = set()
        self._pulled_at: dict[str, float] = {}  # For each tree, when its last successful synchronisation started.
        self._archives: dict[str, Archive] = {}
        self._allowed: dict[str, int] = {}
        # For each tree, the time and the number of each recent batch of deletions.
        self._deleted: dict[str, list[tuple[float, int]]] = {}
        self._new: dict[str, dict[bytes, float]] = {}  # recently created files, with their times
        # For each tree, the received files that may turn out to be the new names of others.
        self._arrived: dict[str, set[bytes]] = defaultdict(set)
        self._may_run = False
        self._closed = False
        self._processes: set[subprocess.Popen[bytes]] = set()
        self._running: dict[str, PullProgress] = {}
        self.results: dict[str, PullResult] = {}
        self.common_ns: Mapping[str, int] = {}  #: see :class:`.Pull`

    def configure(self, trees: Sequence[Tree], passive: bool) -> None:
        """Set the trees and the role. The other role aborts running passes."""
        may_run = passive == self.RUNS_WHILE_PASSIVE
        with self._lock:
            if may_run and not self._may_run:
                self._fresh = {tree.name for tree in trees}
                self._complete.clear()
                self._pulled_at.clear()
                self._archives.clear()
                self._deleted.clear()
                self._new.clear()
                self._arrived.clear()
                for result in self.results.values():
                    # After a role change, the deletions that awaited approval no longer apply.
                    result.asks = 0
                    result.error = ""
                    result.remedy = ""
            self._trees = {tree.name: tree for tree in trees}
            self._may_run = may_run
            for tree in trees:
                self._archives.setdefault(tree.name, Archive(tree.name, self._state))
            if not may_run:
                self.stop()

    def stop(self) -> None:
        """Abort all transfers, and start no more until :meth:`configure` allows them again."""
        with self._lock:
            self._may_run = False
            self._queued.clear()
            self._allowed.clear()
            for process in self._processes:
                signal_process_group(process, signal.SIGKILL)

    def queue_sync_passes(
        self, sources: Sequence[Source], trees: dict[str, list[str] | None], repair: bool = False
    ) -> None:
        """Queue the synchronisation of some directory trees.

        :param trees: the changed paths by tree name. None requests the whole tree, and an empty list only tests the
            connection.
        :param repair: whether to compare checksums. This is needed if the trees differ although sizes and times match.
        """
        with self._lock:
            if not self._may_run:
                return
            self._sources = tuple(sources)
            for name in trees.keys() & self._trees.keys():
                # Reported files are copied separately, as a full pass misses changes that keep size and mtime.
                paths = merge_queued_paths(self._queued.get((name, False), set()), trees[name])
                self._queued[name, paths is None] = paths
                if repair:
                    self._repair.add(name)
            self._lock.notify_all()

    def allow(self, name: str, deletions: int) -> None:
        """Approve this many deletions for a tree's next pass."""
        with self._lock:
            self._allowed[name] = deletions

    def confirm(self, name: str, stamps: Mapping[bytes, FileVersionStamp]) -> None:
        """Record that the active gateway has these files too, so that they need no archiving."""
        with self._lock:
            if self._may_run and name in self._archives:
                self._archives[name].confirm(stamps, during_pass=name in self._running)
                self._arrived[name].difference_update(stamps)

    def list_copies(self, name: str) -> dict[bytes, FileVersionStamp | None]:
        """Return the files that are known to have come from the peer, also in a pass that was just aborted."""
        with self._lock:
            self._lock.wait_for(lambda: name not in self._running, ABORT_TIMEOUT_S)
            return self._archives[name].list_copies()

    @property
    def busy(self) -> bool:
        """Whether a pass is running or queued."""
        return bool(self._running or self._queued)

    def close(self) -> None:
        """Abort the passes, and let :meth:`run` return."""
        self.stop()
        with self._lock:
            self._closed = True
            self._lock.notify_all()

    def run(self) -> None:
        """Run queued passes until :meth:`close`. May be called from several threads."""
        while queued := self._wait_for_queued_sync_pass():
            tree, paths, repair = queued
            name = tree.name
            began = boot_time_s()
            result = PullResult(whole=paths is None)
            try:
                self._run_sync_pass(tree, paths, repair, result)
                self._pulled_at[name] = max(began, self._pulled_at.get(name, began))
            except SyncPassAborted:
                result.whole = False  # An aborted pass is recorded as incomplete, but not as an error.
            except ClusterError as error:
                result.error = error.message
                result.remedy = error.remedy
            except Exception as error:  # keep the thread alive: the next pass may succeed
                log.exception("A pass of %s failed", name)
                result.error = cause_of(error)[:300]
            if result.error or result.partly or result.asks:
                self._complete.discard(name)
            elif result.whole:
                self._complete.add(name)
            result.copy_unchecked_fields_from(self.results.get(name))
            result.at = boot_time_s()
            result.seconds = boot_time_s() - began
            with self._lock:
                self.results[name] = result
                del self._running[name]
                self._lock.notify_all()
            self._on_done(name)

    def _wait_for_queued_sync_pass(self) -> tuple[Tree, set[str] | None, bool] | None:
        """Wait until a queued synchronisation can begin. Return its tree, paths, and whether to compare contents."""
        with self._lock:
            while not (due := [key for key in self._queued if key[0] not in self._running]):
                if self._closed:
                    return None
                self._lock.wait()
            name = due[0][0]
            paths = self._queued.pop(due[0])
            if name in self._fresh:
                paths = None
            if repair := paths is None and name in self._repair:
                self._repair.discard(name)
            self._running[name] = PullProgress(name, whole=paths is None)
            return self._trees[name], paths, repair

    def report(self) -> WorkerReport:
        """Return the state of the passes."""
        with self._lock:
            queued = (name for name, whole in self._queued if whole)
            return WorkerReport(
                results=dict(self.results),
                progress=next(iter(self._running.values()), None),
                busy=self.busy,
                in_full_pass=(*queued, *(name for name, run in self._running.items() if run.whole)),
                pulled_at=dict(self._pulled_at),
                complete=tuple(self._complete),
            )

    # -- one pass ---------------------------------------------------------------------------------------------

    def _run_sync_pass(self, tree: Tree, paths: set[str] | None, repair: bool, result: PullResult) -> None:
        failures = []
        tree = self._state.locate(tree)
        for source in self._sources:
            try:
                self._prepare_tree(tree)
                result.host = source.host
                if paths is None:
                    self._pull_tree(tree, source, repair, result)
                else:
                    self._pull_paths(tree, source, paths, result)
                return
            except SourceUnreachable as error:  # The transfer is resumed over the next network link.
                failures.append(join_sentences([source.host, error.message], ": "))
        why = join_sentences(failures, "; ") or Sentence("no link is configured")
        raise ClusterError(
            Sentence("The other gateway is not reachable for copying files (%(why)s).", why=why),
            Sentence("If the sync link is up, check that gateway's sshd or rsync daemon, and the firewalls."),
        )

    def _abort_if_stopped(self) -> None:
        if not self._may_run:
            raise SyncPassAborted("ended")

    def _prepare_tree(self, tree: Tree) -> None:
        root = Path(tree.path)
        if not root.is_dir():
            raise ClusterError(
                Sentence("%(path)s is not a directory on this gateway.", path=tree.path),
                join_sentences([Sentence("Create the directory."), ACCESS_REMEDY]),
            )
        with _report_write_errors(tree):
            # Remove the temporary files that an interrupted transfer has left behind.
            for former in create_private_directory(root / TEMPORARY).iterdir():
                former.unlink()

    def _pull_tree(self, tree: Tree, source: Source, repair: bool, result: PullResult) -> None:
        # wait for the scan first, because the scan writes the filter rules
        local_files = self._file_count(tree.name)
        former = self.results.get(tree.name)
        if tree.name not in self._arrived and (common_ns := self.common_ns.get(tree.name)):
            # A restart may have come between the two halves of a move.
            is_excluded = compile_exclusions(tree.exclude).fullmatch
            self._arrived[tree.name].update(moves.list_files_changed_since(tree.path, common_ns, is_excluded))
        arrived_before = self._arrived[tree.name].copy()
        dry = pull(
            self._rsync, source, tree, *self._get_rule_files(tree), dry=True, max_deletions=10**9, checksum=repair
        )
        changes = self._dry_run(dry, tree, source, result)
        self._state.forget_merge_base(tree.name)
        # Set the permissions first, so that no new content lands in a file that too many users may read.
        mode_problem = self._apply_file_permissions(tree, changes)
        routine = self._list_routine_deletions(tree, changes)
        plan = dry_run.summarise_dry_run(changes, routine)
        require_free_disk_space(tree, plan.size)
        progress = self._running[tree.name]
        progress.of_files = plan.files
        progress.of_size = plan.size
        if tree.name not in self._fresh:
            self._record_new_files(tree, plan.coming)
        elif tree.name in self._allowed:
            self._archives[tree.name].start_new_archive()
        moved = self._pull_moves(tree, source, changes, repair, result) if plan.deleted_files else {}
        for old in moved.keys() - routine:  # A new name does not make a file short-lived.
            self._new.get(tree.name, {}).pop(moved[old], None)
        local_files -= len(arrived_before.intersection(moved.values()))  # they were counted under both names
        changes = [item for item in changes if not (item.is_deleted and item.path in moved)]
        plan = dry_run.summarise_dry_run(changes, routine)
        with self._lock:
            asks = dry_run.deletions_need_approval(
                plan.deleted_files,
                local_files,
                self._allowed.get(tree.name, 0),
                self._count_recent_deletions(tree.name),
                bool(former and former.asks),
            )
        if asks:
            result.asks = plan.deleted_files
            result.of = local_files
            result.examples = plan.examples
        received = self._pull_changes(tree, source, changes, 0 if asks else plan.deletions, repair, result)
        # Set the permissions again, because a default ACL may have restricted those of the new entries.
        mode_problem = self._apply_file_permissions(tree, changes) if mode_problem or received or plan.files else ""
        result.partly = result.partly or mode_problem
        _remove_staging_directories(tree)
        if tree.name in self._fresh:
            is_excluded = compile_exclusions(tree.exclude).fullmatch
            self._archives[tree.name].record_listing(moves.list_files_changed_since(tree.path, 0, is_excluded))
        with self._lock:
            if not moved and not asks:  # The dry run would have shown the old names of these files.
                self._arrived[tree.name] -= arrived_before | {item.path for item in changes}
            if not asks:
                self._fresh.discard(tree.name)
                if self._allowed.pop(tree.name, None) is None:
                    counted = min(result.deleted, plan.deleted_files)
                    self._deleted.setdefault(tree.name, []).append((boot_time_s(), counted))
                else:  # Deletions that the operator has approved do not count towards the deletion limit.
                    self._deleted.pop(tree.name, None)

    def _pull_moves(
        self, tree: Tree, source: Source, changes: list[dry_run.RsyncItem], repair: bool, result: PullResult
    ) -> dict[bytes, bytes]:
        """Remove the files whose content arrives under another name, and return the new path of each."""
        leaving = moves.read_sizes(tree.path, (item.path for item in changes if item.is_deleted))
        if {item.size for item in changes if item.is_received}.intersection(leaving.values()):
            partly = result.partly
            self._pull_changes(tree, source, changes, 0, repair, result)
            result.partly = partly  # An old name may have been in the way. The next transfer reports what lasts.
        with self._lock:
            self._arrived[tree.name].difference_update(leaving)
            arrived = list(self._arrived[tree.name])
        found = moves.find_moves(tree.path, leaving, moves.read_sizes(tree.path, arrived))
        moved = {}
        self._prepare_archive(tree, list(found))
        with self._archive_replaced_and_deleted_files(tree, result) as (holding, _):
            for old, new in found.items():
                self._abort_if_stopped()
                with contextlib.suppress(OSError):  # rsync then deletes the file, or says why it cannot
                    moves.displace(tree.path, old, holding)
                    self._arrived[tree.name].discard(new)
                    moved[old] = new
        return moved

    def _pull_changes(
        self,
        tree: Tree,
        source: Source,
        changes: list[dry_run.RsyncItem],
        deletions: int,
        repair: bool,
        result: PullResult,
    ) -> list[bytes]:
        """Make the changes of a dry run, with at most so many deletions. Return the received files."""
        displaced = [item.path for item in changes if item.update != "." and (deletions or not item.is_deleted)]
        self._prepare_archive(tree, displaced)
        with self._archive_replaced_and_deleted_files(tree, result) as (holding, received):
            if any(item.update != "." for item in changes):
                rules = self._get_rule_files(tree)
                argv = pull(
                    self._rsync, source, tree, *rules, max_deletions=deletions, backup_dir=holding, checksum=repair
                )
                self._transfer_files(argv, tree, result, received)
        return received

    def _get_rule_files(self, tree: Tree) -> tuple[str, str]:
        return (
            str(self._state.get_receiver_exclude_file_path(tree)),
            str(self._state.get_deletion_protection_file_path(tree)),
        )

    def _apply_file_permissions(self, tree: Tree, changes: Iterable[dry_run.RsyncItem]) -> str:
        """Give the local entries the modes that a dry run has listed; return the first failure, or ""."""
        archive = self._archives[tree.name]
        problem = ""
        for item in (item for item in changes if not item.is_deleted):
            self._abort_if_stopped()
            is_replica = archive.is_replica(tree.path, item.path)
            try:
                if apply_file_permissions(tree.path, item.path, item.mode) and is_replica:
                    archive.record_file_copied_from_peer(tree.path, item.path)
            except (FileNotFoundError, NotADirectoryError):
                continue  # the transfer will create the entry
            except OSError as error:
                path = dry_run.printable_path(item.path)
                why = cause_of(error)
                problem = problem or Sentence("The mode of %(path)s cannot be set: %(why)s.", path=path, why=why)
        return problem

    def _prepare_archive(self, tree: Tree, displaced: list[bytes]) -> None:
        """Find out which of these files only this gateway has, and require the space to archive them."""
        archive = self._archives[tree.name]
        archive.forget_locally_changed_copies(tree.path, displaced)
        only_here = (path for path in displaced if not archive.is_replica(tree.path, path))
        size = sum(moves.read_sizes(tree.path, only_here).values())
        directory = self._state.directory
        if (
            size
            and not _is_same_file_system(tree.path, directory)
            and not dry_run.has_space(size, _get_free_bytes(str(directory)))
        ):
            raise ClusterError(
                Sentence(
                    "There is not enough disk space to archive the %(replaced)s bytes of %(name)s "
                    "that only this gateway has. Nothing is overwritten until they are archived.",
                    replaced=f"{size:,}",
                    name=tree.name,
                ),
                Sentence(
                    "Free some space on the disk of %(parent)s. You can move its contents elsewhere.",
                    parent=directory / "aside" / tree.name,
                ),
            )

    @contextlib.contextmanager
    def _archive_replaced_and_deleted_files(self, tree: Tree, result: PullResult) -> Iterator[tuple[str, list[bytes]]]:
        """Archive the files that the transfer inside this context replaces or deletes.

        Yield the backup directory for rsync, and a list to which the caller adds the received files.
        """
        archive = self._archives[tree.name]
        received: list[bytes] = []
        with _report_write_errors(tree):
            holding = archive.create_rsync_backup_directory(tree.path)
            since_ns = os.stat(holding).st_ctime_ns
        try:
            yield holding, received
        finally:
            with self._lock:
                self._arrived[tree.name].update(received)
            result.aside = archive.archive_replaced_and_deleted_files(tree.path) or result.aside
            for path in received:
                archive.record_file_copied_from_peer(tree.path, path, since_ns)

    def _dry_run(self, dry: list[str], tree: Tree, source: Source, result: PullResult) -> list[dry_run.RsyncItem]:
        """Return the changes that a full synchronisation would make, as found by an rsync dry run.

        Files that the peer reports as changed are still copied while the dry run is in progress.
        """
        if tree.name in self._fresh:
            return list(dry_run.items(self._run_rsync(dry, b"", result)))
        key = (tree.name, False)
        named = set[bytes]()
        with ThreadPoolExecutor(1, "dry run") as executor:
            lines = executor.submit(lambda: list(self._run_rsync(dry, b"", result)))
            lines.add_done_callback(lambda _: self._wake())
            while not lines.done():
                with self._lock:
                    self._lock.wait_for(lambda: lines.done() or key in self._queued)
                    if tree.name in self._fresh:  # This gateway has been active since the dry run began.
                        raise SyncPassAborted("ended")
                    paths = self._queued.pop(key, None)
                if paths:
                    began = boot_time_s()
                    try:
                        self._pull_paths(tree, source, paths, result)
                    except SourceUnreachable:  # retry over the next link
                        self.queue_sync_passes(self._sources, {tree.name: sorted(paths)})
                        raise
                    named.update(map(os.fsencode, paths))
                    self._pulled_at[tree.name] = began
                    self._on_done(tree.name)
        changes = dry_run.items(lines.result())
        return [replace(item, update=".") if item.is_received and item.path in named else item for item in changes]

    def _wake(self) -> None:
        with self._lock:
            self._lock.notify_all()

    def _list_routine_deletions(self, tree: Tree, changes: Iterable[dry_run.RsyncItem]) -> set[bytes]:
        """Return the files whose deletion needs no approval.

        At first, those are the files that this gateway had written and not delivered when it lost the active role.
        Nobody has deleted them, and they are archived. Later, they are the few files that have only just arrived.
        """
        if tree.name in self._fresh and (common_ns := self.common_ns.get(tree.name)):
            return {
                item.path
                for item in changes
                if item.is_deleted and moves.read_ctime_ns(tree.path, item.path) > common_ns
            }
        since = boot_time_s() - dry_run.DELETION_WINDOW_S
        return {path for path, at in self._new.get(tree.name, {}).items() if at > since}

    def _count_recent_deletions(self, name: str) -> int:
        since = boot_time_s() - dry_run.DELETION_WINDOW_S
        self._deleted[name] = [entry for entry in self._deleted.get(name, []) if entry[0] > since]
        return sum(count for _at, count in self._deleted[name])

    def _record_new_files(self, tree: Tree, coming: Iterable[bytes]) -> None:
        """Remember some new files, so that deleting them soon after, as log rotation does, needs no approval."""
        root = os.fsencode(tree.path)
        new = {path: boot_time_s() for path in coming if not os.path.lexists(os.path.join(root, path))}
        by_age = sorted((self._new.get(tree.name, {}) | new).items(), key=lambda item: item[1])
        self._new[tree.name] = dict(by_age[-dry_run.ROUTINE_DELETIONS :])

    def _pull_paths(self, tree: Tree, source: Source, paths: set[str], result: PullResult) -> None:
        names = sorted(map(os.fsencode, paths))
        if not names:
            require_free_disk_space(tree, 0)
        self._record_new_files(tree, names)
        self._archives[tree.name].forget_locally_changed_copies(tree.path, names)
        with self._archive_replaced_and_deleted_files(tree, result) as (holding, received):
            argv = pull(self._rsync, source, tree, *self._get_rule_files(tree), paths=True, backup_dir=holding)
            self._transfer_files(argv, tree, result, received, b"".join(name + b"\0" for name in names))

    def _transfer_files(
        self, argv: list[str], tree: Tree, result: PullResult, received: list[bytes], input_data: bytes = b""
    ) -> None:
        try:
            with contextlib.closing(self._run_rsync(argv, input_data, result)) as lines:
                for line in lines:
                    if (counts := dry_run.progress(line)) is not None:
                        self._record_progress(tree, *counts, result)
                    for item in dry_run.items([line]):
                        if item.is_received:
                            received.append(item.path)
                        elif item.is_deleted and not item.is_directory:
                            result.deleted += 1
        except (SourceUnreachable, SyncPassAborted):
            raise  # keep partial files for resuming
        except ClusterError:
            _remove_staging_directories(tree)  # partial files would keep a full disk from recovering
            raise

    def _record_progress(self, tree: Tree, files: int, size: int, result: PullResult) -> None:
        """Record the transfer's progress, and check the free disk space, since more may arrive than was predicted."""
        result.files = max(result.files, files)  # a pass may end with a transfer that only deletes
        result.size = max(result.size, size)
        progress = self._running[tree.name]
        progress.files = files
        progress.size = size
        require_free_disk_space(tree, 0)

    def _run_rsync(self, argv: list[str], input_data: bytes, result: PullResult) -> Generator[str, None, None]:
        """Run rsync and yield its output.

        :raises SourceUnreachable: the peer cannot be reached over this link, but another link may work.
        :raises ClusterError: rsync failed for a reason on this gateway.
        """
        with tempfile.TemporaryFile() as errors, tempfile.TemporaryFile() as stdin:
            stdin.write(input_data)
            stdin.seek(0)
            with self._lock:
                self._abort_if_stopped()
                process = start_process(
                    argv, stdin=stdin, stdout=subprocess.PIPE, stderr=errors, env=_build_rsync_environment()
                )
                self._processes.add(process)
            assert process.stdout is not None
            try:
                with process.stdout as output:
                    yield from _read_lines(output.fileno())
                code = process.wait()
            finally:
                with self._lock:
                    signal_process_group(process, signal.SIGKILL)
                    self._processes.discard(process)
                process.wait()
            errors.seek(0)
            complaints = errors.read(4000)
        message = _extract_error_text(complaints)
        self._abort_if_stopped()
        if code == _PARTIAL and not all(map(_HARMLESS.search, complaints.splitlines())):
            result.partly = message
        elif code in _LOCAL_ERRORS:
            raise ClusterError(
                Sentence("Copying failed: %(message)s", message=message),
                Sentence("Check the disk and the agent's log (journalctl -u hsmx-cluster-agent)."),
            )
        elif code not in (_OK, _PARTIAL, _VANISHED, _DELETE_LIMIT):
            raise SourceUnreachable(message or Sentence("rsync exited with status %(code)s", code=code))


def _build_rsync_environment() -> dict[str, str]:
    """Return the environment without ``RSYNC_*`` variables, which would change rsync's behaviour."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RSYNC_")}
    return {**environment, "LC_ALL": "C"}


def merge_queued_paths(waiting: set[str] | None, paths: list[str] | None) -> set[str] | None:
    """Merge queued and newly changed paths. None stands for the whole tree."""
    if waiting is None or paths is None or len(merged := waiting.union(paths)) > MAX_PATHS:
        return None
    return merged


def _remove_staging_directories(tree: Tree) -> None:
    """Remove staging directories, with partial files of failed passes or of files that the peer has deleted."""
    for _path, entry in walk(tree.path):
        if os.fsdecode(entry.name) in (STAGING, FETCHED):
            shutil.rmtree(entry.path, ignore_errors=True)


def _read_lines(descriptor: int) -> Iterator[str]:
    """Yield lines ended by LF or, for progress, CR. Overlong lines are truncated."""
    rest = b""
    while data := os.read(descriptor, 65536):
        *lines, rest = (rest + data).replace(b"\r", b"\n").split(b"\n")
        rest = rest[-_MAX_LINE_LENGTH:]
        yield from (line.decode(errors="replace") for line in lines if line)
    if rest:
        yield rest.decode(errors="replace")


def _extract_error_text(message: bytes) -> str:
    lines = [line for line in message.decode(errors="replace").splitlines() if line.strip()]
    return replace_unprintable("; ".join(lines))[:400]


@contextlib.contextmanager
def _report_write_errors(tree: Tree) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ClusterError(
            Sentence("%(path)s cannot be written: %(why)s.", path=tree.path, why=cause_of(error)), ACCESS_REMEDY
        ) from None


def require_free_disk_space(tree: Tree, size: int) -> None:
    if dry_run.has_space(size, _get_free_bytes(tree.path)):
        return
    if size:
        text = Sentence(
            "There is not enough disk space for %(size)s bytes of %(name)s.", size=f"{size:,}", name=tree.name
        )
    else:
        text = Sentence("Copying %(name)s was stopped: the disk is nearly full.", name=tree.name)
    raise ClusterError(text, Sentence("Free some disk space."))


def _is_same_file_system(path: str, other: Path) -> bool:
    """Return whether both paths are on one file system, so that a move needs no space."""
    return os.stat(path).st_dev == os.stat(other).st_dev


def _get_free_bytes(path: str) -> int:
    return shutil.disk_usage(path).free
