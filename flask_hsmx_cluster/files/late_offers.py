"""The agent's part in delivering late files, which the app saves just after a handover (see :mod:`.late_files`).

The former active gateway offers them with each exchange of digests, for a limited time. One that is undelivered by then
is archived, and raises an alarm.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from itertools import filterfalse

from ..core.linux.clock import boot_time_s
from .peer_api import DECLINED, REJECTIONS, LateVersions
from .sync_state import Delivery, SyncState
from .worker_api import ExchangeLateFiles, Pull
from .worker_client import WorkerClient

#: Files count as late for this many seconds after a handover, or after the fetch of the whole tree that follows it.
#: Web servers usually end a request within half of that.
LATE_WINDOW_S = 120.0
#: The clock that stamps files can be this far behind the wall clock.
_FILE_CLOCK_LAG_NS = 10_000_000


class LateOffers:
    """Passes offers and receipts between the files worker and the peer."""

    def __init__(self, client: WorkerClient, state: SyncState) -> None:
        self._client = client
        self._state = state
        self._window_began_at = float("-inf")
        self._offered_whole: set[str] = set()
        #: For each tree in which late files are expected, the ``ctime`` after which a file is late.
        self.since_ns: dict[str, int] = {}

    def open_window(self) -> None:
        self._window_began_at = boot_time_s()
        self._offered_whole = set()
        self.since_ns = dict.fromkeys(self._state.names, time.time_ns() - _FILE_CLOCK_LAG_NS)

    def close_window(self) -> None:
        self.since_ns = {}

    def _is_time_up(self) -> bool:
        return boot_time_s() - self._window_began_at > LATE_WINDOW_S

    def list_offers(self, whole: Iterable[str]) -> LateVersions:
        """Return the late files to offer now. ``whole`` names the trees that the same request offers as a whole."""
        since_ns = self.since_ns
        if pending := since_ns.keys() & whole:
            self._window_began_at = boot_time_s()  # Late files must wait for that fetch, however long it takes.
        for name in pending - self._offered_whole:  # That fetch covers whatever was saved until now.
            self._offered_whole.add(name)
            since_ns[name] = time.time_ns() - _FILE_CLOCK_LAG_NS
        return self._client.worker.send(ExchangeLateFiles()) if since_ns and not self._is_time_up() else {}

    def list_offers_at_stop(self) -> LateVersions:
        return {} if self._is_time_up() else self.find_undelivered()

    def find_undelivered(self) -> LateVersions:
        """Search the trees for late files that the peer lacks. When the agent ends, no pull follows to find them."""
        return self._client.worker.send(ExchangeLateFiles(search_since_ns=self.since_ns)) if self.since_ns else {}

    def record_receipts(self, offers: LateVersions, receipts: LateVersions | None) -> bool:
        """Process the peer's answer, None if its version takes no late files. Return whether a pull is due."""
        is_refused = bool(offers) and receipts is None
        is_last = bool(self.since_ns) and (is_refused or self._is_time_up())
        receipts = receipts or {}
        if not (receipts or is_last):
            return False
        undelivered = self._client.worker.send(ExchangeLateFiles(versions=receipts))
        for name, versions in receipts.items():
            if DECLINED in versions.values():
                self._state.delivered[name] = Delivery.DECLINED
        if is_last:
            for name in filterfalse(self._state.matches, undelivered):
                self._state.delivered[name] = Delivery.REFUSED if is_refused else Delivery.TOO_LATE
            self.close_window()
        return is_last or any(receipt in REJECTIONS for versions in receipts.values() for receipt in versions.values())

    def fetch(self, offers: LateVersions, may_replace: bool) -> LateVersions:
        """On the active gateway: start fetching the offered files that it lacks, and return the receipts.

        :param may_replace: whether an offered file may replace one that this gateway has.
        """
        if not offers or self._state.offered_at:  # The fetch of a whole tree comes first.
            return {}
        receipts = self._client.worker.send(ExchangeLateFiles(versions=offers, fetches=True))
        if not may_replace:
            for name, paths in _select_wanted(offers, receipts).items():
                own = receipts.get(name, {})
                own.update({path: DECLINED for path in paths if own.get(path)})
        if wanted := {name: paths for name, paths in _select_wanted(offers, receipts).items() if name in receipts}:
            self._client.worker.send(Pull(routes=self._client.list_addresses(), trees={**wanted}, fetches=True))
        return receipts


def _select_wanted(offers: LateVersions, receipts: LateVersions) -> dict[str, list[str]]:
    """Return the offered files that the active gateway has neither fetched nor rejected, by their tree."""
    undelivered: dict[str, list[str]] = {}
    for name, versions in offers.items():
        for path, version in versions.items():
            if receipts.get(name, {}).get(path) not in (version, *REJECTIONS):
                undelivered.setdefault(name, []).append(path)
    return undelivered
