"""What the files worker remembers about one directory (a tree) from one pass, or round of copying, to the next.

:mod:`.puller` keeps one for each tree. Most of it serves to tell a mass deletion from moved and short-lived files.
"""

import os
import threading
from collections.abc import Iterable

from ...core.linux.clock import boot_time_s
from ..config import Tree
from ..state_files import StateFiles
from ..tracking.index import FileVersionStamp
from ..tracking.withheld import Withheld, compute_digest
from ..transport import dry_run
from .archive import Archive


class TreeState:
    """The state of one tree. Times are seconds on the boot clock.

    :param lock: the lock of the queue, which guards this state too.
    """

    def __init__(self, name: str, files: StateFiles, lock: threading.Condition) -> None:
        self._name = name
        self._files = files
        self.lock = lock
        self.needs_repair = False  #: the next full pass compares contents
        self.approved: int | None = None  #: the number of deletions that the operator has approved
        self.undeleted: set[str] = set()  #: the paths in the queued scope that the peer has changed, and not deleted
        self.reset(needs_first_pass=False)

    def reset(self, needs_first_pass: bool) -> None:
        """Forget the passes of an earlier role."""
        self.needs_first_pass = needs_first_pass  #: no full pass has finished in this role
        self.is_complete = False  #: the last full pass copied everything, and none has failed since
        self.pulled_at: float | None = None  #: when the last successful pass began
        self.archive = Archive(self._name, self._files)
        #: The time of each recent batch of deletions, and how many of them count towards the limit and don't.
        self.deleted: list[tuple[float, int, int]] = []
        self.deleted_unasked = 0  #: see :meth:`begin_asking`
        self.new: dict[bytes, float] = {}  #: recently created files, with their times
        self.arrived: set[bytes] = set()  #: received files that may turn out to be the new names of others
        # False until ``arrived`` is filled. The first full pass then rebuilds it from the times of the files.
        self.knows_arrivals = False
        self.withheld: Withheld | None = None  #: the peer's list as it was last read; None if it has none
        self.withheld_digest = ""
        self.is_withheld_outdated = False

    def note_withheld_list(self, digest: str) -> None:
        """Record what the peer has said of its list. Its reports can overtake each other, so any doubt counts."""
        if not digest:
            self.withheld, self.withheld_digest, self.is_withheld_outdated = None, "", False
        elif self.withheld is None and not self.is_withheld_outdated and digest == compute_digest(b""):
            self.withheld, self.withheld_digest = {}, digest
        else:
            self.is_withheld_outdated |= digest != self.withheld_digest

    @property
    def needs_full_pass(self) -> bool:
        """Whether something is unsettled, so that a scoped pass would not do."""
        return self.needs_first_pass or self.needs_repair or not self.is_complete or self.approved is not None

    def record_arrivals(self, paths: Iterable[bytes]) -> None:
        self.knows_arrivals = True
        self.arrived.update(paths)

    def confirm(self, stamps: dict[bytes, FileVersionStamp], during_pass: bool) -> None:
        """Record that the peer has exactly these files."""
        self.archive.confirm(stamps, during_pass)
        self.knows_arrivals = True
        self.arrived -= {path for path in self.arrived if path in stamps}

    def record_comparing_pass(self, deletions: int, routine: int = 0) -> None:
        """Record a full or scoped pass that has left no deletion pending.

        Its deletions count towards the limit for mass deletions, unless the operator has approved them.

        :param routine: further deletions, which count towards no limit.
        """
        self.needs_first_pass = False
        self.archive.set_unfetched(False)
        self.deleted = [*self.deleted, (boot_time_s(), deletions, routine)] if self.approved is None else []
        self.approved = None

    def count_recent_deletions(self) -> int:
        since = boot_time_s() - dry_run.DELETION_WINDOW_S
        self.deleted = [entry for entry in self.deleted if entry[0] > since]
        return sum(count for _at, count, _routine in self.deleted)

    def begin_asking(self) -> None:
        """Note how much of a mass deletion was repeated here before it reached the limit."""
        self.deleted_unasked = self.count_recent_deletions() + sum(routine for _at, _count, routine in self.deleted)

    def record_new_files(self, tree: Tree, coming: Iterable[bytes]) -> None:
        """Remember some new files, so that deleting them soon after, as log rotation does, needs no approval."""
        root = os.fsencode(tree.path)
        new = {path: boot_time_s() for path in coming if not os.path.lexists(os.path.join(root, path))}
        by_age = sorted((self.new | new).items(), key=lambda item: item[1])
        self.new = dict(by_age[-dry_run.ROUTINE_DELETIONS :])
