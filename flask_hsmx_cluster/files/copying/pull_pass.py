"""One round of copying on the passive gateway: the files that the peer has reported, a scope, or a whole directory.

:mod:`.puller` runs it in the files worker. For the last two, a dry run comes first. It shows which files have only
moved, and whether so many were deleted that an operator must approve.

The peer's *withheld list* names the entries whose readers aren't the usual ones. :mod:`.closing` gives their copies the
same readers.
"""

import contextlib
import os
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from ...core.linux.clock import boot_time_s
from ..config import FETCHED, compile_exclusions, is_local_file, is_restricted, list_parents, select_outermost
from ..tracking.withheld import parse_list
from ..transport import dry_run
from ..transport.rsync import pull
from ..transport.rsync_runner import FullPassNeeded
from . import moves
from .archive import create_private_directory
from .leftovers import remove_staging_directories
from .sync_pass import SyncPass, require_free_disk_space

#: Runs the command of a dry run with a scope as its input, and returns the changes that it lists.
DryRun = Callable[[list[str], bytes], list[dry_run.RsyncItem]]


@dataclass(frozen=True)
class _Blocked:
    """The paths at which a file and a folder trade places. Their new entries wait in an inbox.

    :param waiting: the size of each file in the inbox.
    :param gone: the other paths that the peer lacks. A folder that holds anything else is left to rsync.
    :param moving: the new path of each of those whose content is in the inbox.
    """

    paths: set[bytes]
    waiting: dict[bytes, int]
    gone: set[bytes]
    moving: dict[bytes, bytes]


class PullPass(SyncPass):
    """Replaces this gateway's files with the peer's, and archives those that only this gateway had."""

    _undeleted = frozenset[bytes]()

    def pull_paths(self, paths: set[str]) -> set[str]:
        """Copy only these files. Without any, the pass tests the connection and the free disk space.

        Return those that are left to a comparison: a file that takes a folder's place, or the reverse, and then all
        that would replace a file, because that may be the one that has moved there.
        """
        names = sorted(filter(self._admit, map(os.fsencode, paths)))
        if left := set(filter(self._is_blocked, names)):
            left.update(moves.read_sizes(self._tree.path, names))
            names = sorted(set(names) - left)
        if not names:
            require_free_disk_space(self._tree, 0)
        self._read_withheld_list()
        self._state.record_new_files(self._tree, names)
        self._state.archive.forget_locally_changed_copies(self._tree.path, names)
        with (
            self._archive_replaced_and_deleted_files() as (holding, received),
            self._closing.receive(self._tree.path, names),
        ):
            argv = pull(
                self._rsync.program, self._source, self._tree, *self._get_rule_files(), paths=True, backup_dir=holding
            )
            self._transfer_files(argv, self._tree, received, _join_paths(names))
        return set(map(os.fsdecode, left))

    def _is_blocked(self, path: bytes) -> bool:
        return any(moves.is_other_type(self._tree.path, each, each != path) for each in (path, *list_parents(path)))

    def limit_to(self, scope: set[str], undeleted: Iterable[str]) -> None:
        """Make :meth:`pull_tree` a scoped pass.

        :param undeleted: the paths in the scope that the peer has not reported as deleted.
        :raises FullPassNeeded: the scope has a path that a full pass would not reach.
        """
        paths = select_outermost(set(map(os.fsencode, scope)))
        if not all(map(self._is_reachable, paths)):
            raise FullPassNeeded
        self._scope = _join_paths(paths)
        self._undeleted = frozenset(map(os.fsencode, undeleted))

    def _is_reachable(self, path: bytes) -> bool:
        """rsync applies the rules to a named path, but not to its parents."""
        is_excluded = compile_exclusions(self._tree.exclude, self._tree.include).fullmatch
        if any(map(is_excluded, path.split(b"/"))) or is_local_file(path, self._tree.include):
            return False
        parents = (os.path.join(os.fsencode(self._tree.path), parent) for parent in list_parents(path))
        return all(os.path.isdir(place) and not os.path.islink(place) for place in parents) and self._admit(path)

    def pull_tree(
        self,
        repair: bool,
        local_files: int,
        common_ns: int,
        is_unfetched: bool,
        is_joining: bool,
        awaits_approval: bool,
        run_dry: DryRun,
    ) -> None:
        """Make the whole tree, or the scope, a copy of the peer's, in the five steps that the comments number.

        :param common_ns: the latest ``ctime`` of the files that both gateways have had; 0 if that is unknown.
        :param is_unfetched: this gateway was active, and the peer has not fetched its last changes.
        :param is_joining: the tree has had no pass since this gateway joined.
        :param awaits_approval: the last pass has left deletions for the operator to approve.
        :raises FullPassNeeded: a scoped pass has failed, or has found deletions that it must not make.
        """
        # 1. List the differences.
        arrived_before = self._recall_arrivals(common_ns)
        changes = self._select_admitted(run_dry(self._build_dry_run_command(checksum=repair), self._scope))
        self._read_withheld_list()
        # This pass outdates the record of the files with which this gateway last became active.
        self._files.forget_merge_base(self._tree.name)
        # Set the permissions first, so that no new content lands in a file that too many users may read.
        mode_problem = self._apply_file_permissions(self._tree, changes)
        routine = self._list_routine_deletions(changes, common_ns, is_joining)
        plan = dry_run.summarise_dry_run(changes, routine)
        self._prepare_for(plan)
        # This precedes the moves, because an upload looks moved if the peer has another one with the same content.
        # An incomplete pass may not have listed every upload.
        if is_unfetched and not self._state.is_complete:
            files = (item for item in changes if not item.is_directory)
            self._state.archive.set_unfetched(bool(self._list_undelivered(files, common_ns)))

        # 2. Carry out the moves, which the dry run has listed as deletions.
        moved, blocked = self._sort_out_moves(changes, plan, repair, routine)
        local_files -= len(arrived_before.intersection(moved.values()))  # they were counted under both names
        changes = [item for item in changes if not (item.is_deleted and item.path in moved)]
        plan = dry_run.summarise_dry_run(changes, routine)

        # 3. Decide whether the remaining deletions wait for an operator.
        with self._state.lock:
            asks = dry_run.deletions_need_approval(
                plan.deleted_files,
                local_files,
                self._state.approved or 0,
                self._state.count_recent_deletions(),
                awaits_approval,
            )
        if self._scope and (asks or any(map(self._may_have_left_scope, changes))):
            raise FullPassNeeded
        lacking = sum(item.is_deleted and not item.is_directory for item in changes)  # also the routine deletions
        if asks:
            if not awaits_approval:
                with self._state.lock:
                    self._state.begin_asking()
            self._result.asks = plan.deleted_files
            # The operator sees "gone of so many". Both include what was deleted here before the limit was reached.
            self._result.gone = lacking + self._state.deleted_unasked
            self._result.of = local_files + self._state.deleted_unasked
            self._result.examples = plan.examples

        # 4. Copy, and delete unless that waits.
        received = self._copy_changes(changes, blocked, plan.deletions, repair, may_delete=not asks)
        # Set the permissions again, because a default ACL may have restricted those of the new entries.
        if mode_problem or received or plan.files:
            mode_problem = self._apply_file_permissions(self._tree, changes)
        self._result.partly = self._result.partly or mode_problem
        self._apply_readers(self._list_entries_with_other_readers(changes))

        # 5. Clean up, and record what the next pass must know.
        if not self._scope:
            remove_staging_directories(self._tree)
        if self._state.needs_first_pass:
            self._state.archive.record_listing(moves.list_files_changed_since(self._tree, 0))
        with self._state.lock:
            # These arrivals were no moves, or the dry run would have listed their old names as deleted.
            if not moved and not asks and not self._scope:
                self._state.arrived -= arrived_before | {item.path for item in changes}
            if not asks:
                counted = min(self._result.deleted, plan.deleted_files)
                routine_count = min(self._result.deleted, lacking) - counted  # these count towards no limit
                self._state.record_comparing_pass(counted, routine_count)

    def _recall_arrivals(self, common_ns: int) -> set[bytes]:
        """Return the files that have arrived before this pass, and may be the new names of moved ones."""
        if not self._state.knows_arrivals and common_ns:
            # A moved file first arrives under its new name, and then loses its old one. The worker may have restarted
            # in between, so every recent file counts as a possible new name.
            self._state.record_arrivals(moves.list_files_changed_since(self._tree, common_ns))
        self._state.knows_arrivals = True
        return self._state.arrived.copy()

    def _prepare_for(self, plan: dry_run.DryRun) -> None:
        """Require the disk space for the coming files, and tell the progress and the tree's state about them."""
        require_free_disk_space(self._tree, plan.size)
        self._progress.of_files = plan.files
        self._progress.of_size = plan.size
        if not self._state.needs_first_pass:
            self._state.record_new_files(self._tree, plan.coming)
        elif self._state.approved is not None:
            self._state.archive.start_new_archive()

    def _sort_out_moves(
        self, changes: list[dry_run.RsyncItem], plan: dry_run.DryRun, repair: bool, routine: set[bytes]
    ) -> tuple[dict[bytes, bytes], _Blocked]:
        """Return the new path of each file that has only moved, and what :meth:`_install` has yet to put in place."""
        root = self._tree.path
        blocked = self._list_blocked(changes)
        waiting = self._download_blocked(changes, blocked) if blocked else {}
        may_have_moves = blocked or plan.deleted_files or (self._scope and plan.deletions)
        moved = self._pull_moves(changes, repair, blocked) if may_have_moves else {}
        gone = {item.path for item in changes if item.is_deleted}.difference(blocked, moved)
        leaving = moves.read_sizes(root, gone) if waiting else {}
        moving = moves.find_moves(root, leaving, waiting, str(self._inbox))
        moved |= moving
        # A moved file is not new, so deleting it later must still count towards a mass deletion.
        for old in moved.keys() - routine:
            self._state.new.pop(moved[old], None)
        return moved, _Blocked(blocked, waiting, gone, moving)

    def _copy_changes(
        self, changes: list[dry_run.RsyncItem], blocked: _Blocked, deletions: int, repair: bool, may_delete: bool
    ) -> list[bytes]:
        """Install the blocked paths, and let rsync do the rest. Return the files that it has received."""
        if may_delete and blocked.paths:
            self._install(blocked)
        # Otherwise the files at those paths stay, because their new paths may await the approval.
        kept = moves.read_sizes(self._tree.path, () if may_delete else blocked.paths)
        received = self._pull_changes(changes, deletions if may_delete else 0, repair, kept)
        if blocked.paths:
            shutil.rmtree(self._inbox, ignore_errors=True)
        return received

    def _list_entries_with_other_readers(self, changes: list[dry_run.RsyncItem]) -> set[bytes]:
        """Return the entries whose readers differ from the peer's, and the changed folders.

        The peer's list says nothing about a file that it no longer has, so that one stays as it is.
        """
        paths = self._closing.list_differences(parse_list(self._files.read_withheld_list(self._tree)))
        if self._scope:
            scope = set(self._scope.split(b"\0"))
            paths = {path for path in paths if not scope.isdisjoint((path, *list_parents(path)))}
        paths.update(item.path for item in changes if item.is_directory)
        return paths.difference(item.path for item in changes if item.is_deleted)

    def _may_have_left_scope(self, item: dry_run.RsyncItem) -> bool:
        """Return whether the peer lacks a file that it has not reported as deleted. It may have moved anywhere."""
        is_missing = item.is_deleted and not item.is_directory
        return is_missing and not self._undeleted.isdisjoint((item.path, *list_parents(item.path)))

    def _list_blocked(self, changes: list[dry_run.RsyncItem]) -> set[bytes]:
        """Return the paths at which a file and a folder trade places, and the files that may move along with them."""
        root = self._tree.path
        coming = [item for item in changes if item.update in ">c" and not is_restricted(item.path)]
        if blocked := {item.path for item in coming if moves.is_other_type(root, item.path, item.is_directory)}:
            sizes = {item.size for item in coming if item.is_received}
            replaced = moves.read_sizes(root, (item.path for item in coming))
            blocked.update(path for path, size in replaced.items() if size in sizes)
        return blocked

    def _pull_moves(
        self, changes: list[dry_run.RsyncItem], repair: bool, blocked: Collection[bytes]
    ) -> dict[bytes, bytes]:
        """Remove the files whose content arrives under another name, and return the new path of each."""
        root = self._tree.path
        gone = (item.path for item in changes if item.is_deleted and item.path not in blocked)
        leaving = moves.read_sizes(root, gone)
        if blocked or {item.size for item in changes if item.is_received}.intersection(leaving.values()):
            partly = self._result.partly
            self._pull_changes(changes, 0, repair, blocked)
            # Ignore the errors of that transfer: a file that is yet to be removed may have blocked a new path. The next
            # transfer reports any error that remains.
            self._result.partly = partly
        with self._state.lock:
            self._state.arrived.difference_update(leaving)
            arrived = list(self._state.arrived)
        return self._remove_moved(moves.find_moves(root, leaving, moves.read_sizes(root, arrived)))

    def _remove_moved(self, found: dict[bytes, bytes]) -> dict[bytes, bytes]:
        """Remove the old names of these moves, and return those for which that has worked."""
        moved = {}
        self._prepare_archive(list(found))
        with self._archive_replaced_and_deleted_files() as (holding, _):
            for old, new in found.items():
                self._rsync.abort_if_stopped()
                with contextlib.suppress(OSError):  # rsync then deletes the file, or says why it cannot
                    moves.displace(self._tree.path, old, holding)
                    self._state.arrived.discard(new)
                    moved[old] = new
        return moved

    @property
    def _inbox(self) -> Path:
        return Path(self._tree.path, FETCHED)

    def _download_blocked(self, changes: list[dry_run.RsyncItem], blocked: Collection[bytes]) -> dict[bytes, int]:
        """rsync would clear a blocked path before anything has arrived. So its entry comes through an inbox."""
        shutil.rmtree(self._inbox, ignore_errors=True)  # an earlier pass may have left other files
        coming = [item for item in changes if item.is_received and _is_within(item.path, blocked)]
        return self._download(replace(self._tree, path=str(create_private_directory(self._inbox))), coming)

    def _install(self, blocked: _Blocked) -> None:
        """Give the blocked paths their entries from the inbox. Nothing that takes time happens between two of them."""
        root, inbox = self._tree.path, str(self._inbox)
        waiting, gone, moving = blocked.waiting, blocked.gone, blocked.moving
        arrived = (path for path in blocked.paths if os.path.lexists(os.path.join(inbox, os.fsdecode(path))))
        folders_first = sorted(arrived, key=waiting.__contains__)  # only files wait
        # Each path, with the old name of the entry that is there. The archive gets the entry under that name.
        old_name_at = {path: path for path in folders_first if moves.holds_only(root, path, gone)}
        sizes = {path: waiting[path] for path in old_name_at if path in waiting}
        exchanged = moves.find_moves(root, moves.read_sizes(root, old_name_at), sizes, inbox)
        deleted = list(moves.read_sizes(root, (path for path in gone if _is_within(path, old_name_at))))
        self._prepare_archive([*moves.read_sizes(root, old_name_at), *deleted])
        installed = set()
        self._rsync.abort_if_stopped()  # this gateway may have become active during the hashing
        with self._archive_replaced_and_deleted_files() as (holding, received):
            held = os.fsencode(os.path.relpath(holding, root))
            place_of = dict(old_name_at)
            # First swap each file to the path that is to get its content, so that the content is never missing.
            for old, new in exchanged.items():
                if moves.swap(root, place := place_of[old], new):
                    old_name_at[place], old_name_at[new] = old_name_at[new], old
                    place_of[old_name_at[place]] = place
            for path, old in old_name_at.items():
                with contextlib.suppress(OSError):  # rsync then makes way, or says why it cannot
                    moves.install(root, path, os.path.join(held, old))
                    installed.add(path)
            received += (path for path in waiting if _is_within(path, installed))
        self._result.deleted += sum(path not in moving and _is_within(path, installed) for path in deleted)
        in_place = {old: new for old, new in moving.items() if _is_within(new, installed)}
        self._remove_moved({old: new for old, new in in_place.items() if not _is_within(old, blocked.paths)})
        with self._state.lock:
            self._state.arrived.difference_update(moving.values())

    def _pull_changes(
        self, changes: list[dry_run.RsyncItem], deletions: int, repair: bool, skipped: Iterable[bytes] = ()
    ) -> list[bytes]:
        """Make the changes of a dry run, with at most so many deletions. Return the received files."""
        displaced = [item.path for item in changes if item.update != "." and (deletions or not item.is_deleted)]
        self._prepare_archive(displaced)
        coming = (item.path for item in changes if not item.is_deleted)
        with (
            self._archive_replaced_and_deleted_files() as (holding, received),
            self._closing.receive(self._tree.path, coming),
        ):
            for scope, max_deletions in self._plan_transfers(changes, deletions):
                rules, protected = self._get_rule_files()
                argv = pull(
                    self._rsync.program,
                    self._source,
                    self._tree,
                    rules,
                    protected,
                    scoped=bool(self._scope),
                    max_deletions=max_deletions,
                    backup_dir=holding,
                    checksum=repair,
                    skipped=self._obstacles.union(skipped),
                )
                self._transfer_files(argv, self._tree, received, scope)
        return received

    def _plan_transfers(self, changes: list[dry_run.RsyncItem], deletions: int) -> Iterator[tuple[bytes, int]]:
        """Yield the scope of each transfer, and how much it may delete.

        A scoped pass deletes only what its dry run has listed, because another file may have left the scope since.
        """
        if not self._scope:
            if any(item.update != "." for item in changes):
                yield b"", deletions
            return
        if any(item.update != "." and not item.is_deleted for item in changes):
            yield self._scope, 0
        if deletions:
            yield _join_paths(select_outermost({item.path for item in changes if item.is_deleted})), deletions

    def _list_routine_deletions(
        self, changes: Iterable[dry_run.RsyncItem], common_ns: int, is_joining: bool
    ) -> set[bytes]:
        """Return the files whose deletion needs no approval.

        In the first pass after a role change, those are the files that this gateway wrote while active and never
        delivered. After a join, they are all its own. The peer lacks them although nobody has deleted them, and they
        are archived. In later passes, they are the few files that have only just arrived, as in a log rotation.
        """
        if self._state.needs_first_pass and is_joining:
            lacking = (item.path for item in changes if item.is_deleted)
            return {path for path in lacking if not self._state.archive.is_replica(self._tree.path, path)}
        if self._state.needs_first_pass and common_ns:
            return self._list_undelivered(changes, common_ns)
        since = boot_time_s() - dry_run.DELETION_WINDOW_S
        return {path for path, at in self._state.new.items() if at > since}

    def _list_undelivered(self, changes: Iterable[dry_run.RsyncItem], common_ns: int) -> set[bytes]:
        """Return the paths that the peer lacks, and that are newer than the gateways' last common state."""
        lacking = (item.path for item in changes if item.is_deleted)
        return {path for path in lacking if moves.read_ctime_ns(self._tree.path, path) > common_ns}


def _is_within(path: bytes, tops: Collection[bytes]) -> bool:
    return any(each in tops for each in (path, *list_parents(path)))


def _join_paths(paths: Iterable[bytes]) -> bytes:
    return b"".join(path + b"\0" for path in sorted(paths))
