"""What both gateways keep of rehearsals: the sheets, the weekly window, and which windows were used.

It is a file of its own, because older versions must verify the signed settings and open the node store. Two copies
merge to the same result in any order, so either gateway may be away for a while, or be replaced.
"""

import json
import logging
import math
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

from ..core.i18n.sentence import Sentence, collect_translation_keys, restore_translatable_texts
from ..core.linux import file_io
from ..core.linux.clock import boot_time_s
from ..core.values import Count, Text, between, max_length, read, write
from ..errors import RequestRefused, cause_of
from .sheet import Sheet, Time
from .window import Window

log = logging.getLogger(__name__)
#: Maximum number of stored results: a year of weekly rehearsals, plus some manual ones.
MAX_SHEETS = 60
#: The number of past weekly windows to remember, so that setting the clock back does not repeat a rehearsal.
MAX_USED_WINDOWS = 16


@dataclass(frozen=True)
class LogbookContent:
    """One gateway's copy of the rehearsal results and the weekly window.

    :param window_revision: a number that increases with each change of the weekly window.
    :param used: the start times of the weekly windows in which a rehearsal has already run.
    :param dismissed: the number of the last rehearsal whose alarm was dismissed. Earlier ones raise no alarm either.
    :param sheets: the rehearsal results, newest first.
    """

    cluster_id: Text
    window: Window | None = None
    window_revision: Annotated[int, between(0, 2**53)] = 0
    used: Annotated[tuple[Time, ...], max_length(MAX_USED_WINDOWS)] = ()
    dismissed: Count = 0
    sheets: Annotated[tuple[Sheet, ...], max_length(MAX_SHEETS)] = ()

    def merged(self, other: LogbookContent) -> LogbookContent:
        """Merge two copies of the logbook, keeping the newer version of each entry.

        If both gateways changed the weekly window at the same time, the change that switches it off wins.
        """
        newer = max(self, other, key=lambda book: (book.window_revision, book.window is None, repr(book.window)))
        sheets = {sheet.id: sheet for sheet in sorted(other.sheets + self.sheets, key=lambda sheet: sheet.revision)}
        return LogbookContent(
            self.cluster_id,
            newer.window,
            newer.window_revision,
            tuple(sorted({*self.used, *other.used})[-MAX_USED_WINDOWS:]),
            max(self.dismissed, other.dismissed),
            tuple(sorted(sheets.values(), key=lambda sheet: (sheet.number, sheet.id), reverse=True)[:MAX_SHEETS]),
        )

    def running(self) -> Sheet | None:
        return next((sheet for sheet in self.sheets if sheet.result == "running"), None)

    def find_unresolved_failure(self) -> Sheet | None:
        """Return the last failed rehearsal, unless a later one has passed or somebody has dismissed it."""
        last = next((sheet for sheet in self.sheets if sheet.result in ("passed", "failed")), None)
        return last if last and last.result == "failed" and last.number > self.dismissed else None

    def with_translation_keys(self) -> LogbookContent:
        """Return the logbook with the translation keys of its texts, for writing to disk or sending to the peer."""
        return _LogbookWithTranslationKeys(**vars(self), sentences=collect_translation_keys(write(self)))

    @classmethod
    def from_json(cls, data: object) -> LogbookContent:
        """Return a book from its JSON data.

        :raises ValueError: the data is malformed.
        """
        return read(cls, restore_translatable_texts(data, data.get("sentences")) if isinstance(data, dict) else data)


@dataclass(frozen=True)
class _LogbookWithTranslationKeys(LogbookContent):
    sentences: Mapping[str, object] = field(default_factory=dict)


class Logbook:
    """Stores the rehearsal results and the weekly window on disk. Thread-safe.

    :param cluster_id: a function that returns the current cluster's id. Results from a former cluster are ignored.
    """

    def __init__(self, path: Path, cluster_id: Callable[[], str]) -> None:
        self._path = path
        self._cluster_id = cluster_id
        self._lock = threading.Lock()
        self._book = LogbookContent("")
        # These are the start and end times of each rehearsal, in seconds on the boot clock.
        self._runs: tuple[tuple[float, float], ...] = ()
        try:
            self._book = LogbookContent.from_json(json.loads(path.read_bytes()))
        except FileNotFoundError:
            pass
        except (OSError, ValueError, RecursionError) as error:
            log.warning("%s cannot be read; the other gateway's rehearsals replace it: %s", path, error)

    @property
    def book(self) -> LogbookContent:
        book = self._book
        cluster_id = self._cluster_id()
        return book if book.cluster_id == cluster_id else LogbookContent(cluster_id)

    def was_running(self, since: float, until: float) -> bool:
        """Return whether a rehearsal was running between two times, given in seconds on the boot clock."""
        return any(began <= until and since <= ended for began, ended in self._runs)

    def add(self, changes: LogbookContent, durable: bool = False) -> None:
        """Merge changes into the logbook, and write it to disk.

        :param durable: whether a failed write raises an error. Otherwise the changes are only kept in memory.
        :raises RequestRefused: ``durable`` is set, and the file cannot be written.
        """
        with self._lock:
            before = self.book
            book = before.merged(changes)
            if book == before or not book.cluster_id:  # A rehearsal may end after this gateway has left the cluster.
                return
            try:
                file_io.write(self._path, json.dumps(write(book.with_translation_keys())))
            except OSError as error:
                problem = Sentence("The record of rehearsals cannot be written: %(cause)s.", cause=cause_of(error))
                if durable:
                    raise RequestRefused(problem, Sentence("Check this gateway's disk.")) from error
                log.warning("%s", problem)
            self._book = book
            if book.running() and not before.running():
                self._runs = (*self._runs[-MAX_SHEETS:], (boot_time_s(), math.inf))
            elif not book.running():
                self._runs = tuple((began, min(ended, boot_time_s())) for began, ended in self._runs)
