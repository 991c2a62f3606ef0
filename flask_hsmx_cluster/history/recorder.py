"""Fills the history file: a sample a minute, this gateway's events, and a copy of the other gateway's rows."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from contextlib import suppress
from datetime import datetime
from typing import Annotated, NotRequired, TypedDict

from ..agent.cluster import Cluster
from ..errors import ClusterError, PeerUnavailable, RequestRefused
from ..linux.clock import boot_time_s
from ..peer.rpc import PeerRPC
from ..sentence import Sentence
from ..values import Json, between, max_length, read
from .archive import KEPT, LATEST, Archive, RecordedCluster, Sample, Table

SAMPLE_INTERVAL_S = 60.0
#: A longer pause between two samples means that the agent did not run, s.
GAP_S = 150.0
#: At least one sample in this time is an edge, s. It corrects a lane after the clock was set.
EDGE_INTERVAL_S = 3600.0
#: Samples that wait in memory while the disk is full.
MAX_PENDING = 1440
#: Limits of one reply to the other gateway.
PAGE_BYTES = 150_000
PAGE_SAMPLES = 1000
#: Events read from the node store at once; it is locked meanwhile.
STORE_PAGE = 100
PEER_TIMEOUT_S = 2.0

_Id = Annotated[int, between(0, 2**62)]
_Time = Annotated[float, between(0, LATEST)]
_Value = Annotated[float, between(0, 2**62)] | None
_Name = Annotated[str, max_length(128)]
_Line = Annotated[str, max_length(500)]
_Word = Annotated[str, max_length(16)]
_Flag = Annotated[int, between(0, 1)]
_SampleRow = tuple[_Id, _Time, _Word, _Word, _Time | None, _Flag, _Value, _Value, _Value, _Value]


class _Event(TypedDict):
    id: _Id
    at: _Name
    kind: _Name
    severity: _Word
    text: _Line
    evidence: Annotated[list[_Line], max_length(20)]
    node: _Name
    user: NotRequired[Annotated[str, max_length(500)] | None]


class _Cursors(TypedDict):
    event: _Id
    sample: _Id


class _Page(TypedDict):
    received: _Time
    sent: _Time
    newest: _Cursors
    events: Annotated[list[_Event], max_length(KEPT["event"])]
    samples: Annotated[list[_SampleRow], max_length(PAGE_SAMPLES)]


class Recorder:
    """Thread-safe. No lock is held while the other gateway is asked."""

    def __init__(self, cluster: Cluster, rpc: PeerRPC, archive: Archive) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._archive = archive
        self._lock = threading.Lock()
        self._started = time.time()
        self._last: Sample | None = None
        self._sampled_at = self._edge_at = 0.0  # boot time
        self._recorded = -1  # the node store's count of events at the last sample
        self._copied = (-1, -1)  # that count, and the archive's, when all own events were in the archive
        # this gateway's id, and the last event from before it had that id
        self._node = ""
        self._inherited = 0
        self._recorded_cluster: RecordedCluster | None = None  # as in the archive
        self.pending: deque[Sample] = deque(maxlen=MAX_PENDING)
        rpc.handle("history", self._answer)

    # This gateway ---------------------------------------------------------------------------------------

    def sample(self, seen: Json, only_changes: bool = False) -> None:
        """Store the state in a snapshot of the heartbeat.

        :param only_changes: store it only if a role or the event log has changed since the last sample.
        """
        role = seen["node"]["role"]
        peer_role = seen["peer"]["role"] if seen["peer"] else ""
        with self._lock:
            last = self._last
            at = time.time()
            now = boot_time_s()
            recorded = self._cluster.store.recorded
            moved = last is None or (role, peer_role) != (last.role, last.peer_role)
            jumped = last is not None and abs(at - last.at - (now - self._sampled_at)) > 5
            happened = recorded != self._recorded
            if only_changes and not (moved or jumped or (happened and now - self._sampled_at > 10)):
                return
            if last is None:
                number, off_since = self._resume()
            else:
                number = last.id
                off_since = last.at if now - self._sampled_at > GAP_S else None
            edge = moved or jumped or happened or off_since is not None or now - self._edge_at > EDGE_INTERVAL_S
            # Ids follow the clock, so they also rise after a damaged file was deleted.
            self._last = Sample(max(number + 1, int(at)), at, role, peer_role, off_since, int(edge), *_values(seen))
            self._sampled_at = now
            self._edge_at = now if edge else self._edge_at
            self._recorded = recorded
            self.pending.append(self._last)
            self._archive.add(self._cluster.node_id, samples=list(self.pending))
            self.pending.clear()

    def _resume(self) -> tuple[int, float | None]:
        """Return the id of the previous agent's last sample, and the time of its last record. Record the start."""
        number, at = self._archive.newest("sample", self._cluster.node_id)
        if not number:
            return 0, None
        times = (_seconds(event["at"]) for event in self._cluster.store.events(20))
        at = max([at, *(when for when in times if when < self._started)])
        if self._cluster.revision_state() is not None:
            booted = boot_time_s() < time.time() - at
            minutes = max(1, math.ceil((self._started - at) / 60))
            self._cluster.store.record(
                "started",
                "info",
                Sentence("The gateway has booted") if booted else Sentence("The agent has started"),
                [Sentence("the agent had not run for up to %(minutes)s min", minutes=minutes)],
            )
        return number, at

    def copy_own(self, pages: int) -> bool:
        """Copy new events from the node store. Return whether none is left."""
        store = self._cluster.store
        node = self._cluster.node_id
        recorded = self._cluster.store.recorded
        self._follow_identity()
        former = self._follow_cluster()
        if (recorded, self._archive.changes) == self._copied:
            return True
        after = max(self._archive.newest("event", node)[0], self._inherited, former)
        newest = next((event["id"] for event in store.events(1)), 0)
        if newest < after:
            self._archive.rewind("event", node, newest)
        after = max(after, newest - KEPT["event"])
        for start in range(after, min(newest, after + pages * STORE_PAGE), STORE_PAGE):
            events = store.events(min(STORE_PAGE, newest - start), min(start + STORE_PAGE, newest) + 1)
            self._archive.add(node, [(_seconds(event["at"]), event) for event in events])
        if newest > after + pages * STORE_PAGE:
            return False
        self._copied = recorded, self._archive.changes
        return True

    def _follow_identity(self) -> None:
        """Drop the original's rows when a cloned disk gets its own id. It may join the original, which has them all."""
        with self._lock:
            node = self._cluster.node_id
            if self._node not in ("", node):
                self._inherited = max(self._inherited, self._archive.newest("event", self._node)[0])
                for table in KEPT:
                    self._archive.rewind(table, self._node, 0)
            self._node = node

    def _follow_cluster(self) -> int:
        """Restart the history in another cluster. Return this gateway's last event of a former cluster, or 0."""
        with self._lock:
            revision_state = self._cluster.revision_state()
            node = self._cluster.node_id
            known = self._recorded_cluster = self._recorded_cluster or self._archive.recorded_cluster()
            if revision_state is not None and (cluster := revision_state.applied.settings.cluster_id) != known.cluster:
                # Nothing was copied since the change. Events up to leaving may not have been copied either.
                copied = self._archive.newest("event", node)[0]
                latest = self._cluster.store.events(STORE_PAGE)
                former = (event["id"] for event in latest if event["id"] <= copied or event["kind"] == "left")
                after = max(former, default=copied) if known.cluster else 0
                self._archive.enter(RecordedCluster(cluster, node, after), drop=bool(known.cluster))
                if known.cluster:
                    self._edge_at = -math.inf  # a lane begins at an edge
                known = self._recorded_cluster = RecordedCluster(cluster, node, after)
            return known.after if known.node == node else 0

    # The other gateway ----------------------------------------------------------------------------------

    def copy_peer(self, node: str) -> bool:
        """Copy one page of the other gateway's rows, with their times moved to this clock. Return whether none is left.

        :raises ClusterError: the other gateway does not answer, runs an older version, or sent nonsense.
        """
        after: Json = self._archive.cursors(node)
        target = self._rpc.peer()
        asked = time.time()
        reply = self._rpc.ask("history", PEER_TIMEOUT_S, target=target, **after)
        answered = time.time()
        try:
            page = read(_Page, reply)
        except ValueError:
            raise PeerUnavailable(
                Sentence("The other gateway's history cannot be read."),
                Sentence("Install the same version on both gateways."),
            ) from None
        # As in NTP. An offset within the measurement error counts as 0, because both clocks may be exact.
        least = page["sent"] - answered
        most = page["received"] - asked
        offset = 0.0 if least <= 0 <= most else (least + most) / 2

        def here(at: float) -> float:
            return min(max(at - offset, 0.0), LATEST)

        samples = [Sample(*row) for row in page["samples"]]  # type: ignore[arg-type]
        self._archive.add(
            node,
            [(here(_seconds(event["at"])), {**event, "offset_ms": round(offset * 1000)}) for event in page["events"]],
            [row._replace(at=here(row.at), off_since=row.off_since and here(row.off_since)) for row in samples],
        )
        table: Table
        for table in KEPT:
            if 0 < page["newest"][table] < after[table]:
                self._archive.rewind(table, node, page["newest"][table])
        reached = self._archive.cursors(node)
        return reached == after or all(reached[table] >= page["newest"][table] for table in KEPT)

    def _answer(self, _sender: str, arguments: Json) -> Json:
        received = time.time()
        node = self._cluster.node_id
        try:
            after = read(_Cursors, arguments)
        except ValueError:
            raise RequestRefused(
                Sentence("The request for the history cannot be read."),
                Sentence("Install the same version on both gateways."),
            ) from None
        with suppress(ClusterError):  # a full disk: the rows that are there are still of use
            self.copy_own(pages=2)
        return {
            "newest": self._archive.cursors(node),
            "events": self._archive.events_after(node, after["event"], PAGE_BYTES),
            "samples": self._archive.samples_after(node, after["sample"], PAGE_SAMPLES),
            "received": received,
            "sent": time.time(),
        }


def _values(seen: Json) -> tuple[float | None, float | None, int | None, int | None]:
    """Return round trip and loss of the worst path, and the replication's figures, which the active gateway has."""
    paths = [path for path in seen["paths"] if path["state"] != "unknown"]
    follower = seen["data"]["follower"] or {}
    lag, kept = (None if follower.get(key) is None else max(0, follower[key]) for key in ("lag_bytes", "kept_bytes"))
    return (
        max((path["rtt_ms"] for path in paths if path["state"] == "up" and path["rtt_ms"] is not None), default=None),
        max((path["loss_percent"] if path["state"] == "up" else 100.0 for path in paths), default=None),
        lag,
        kept,
    )


def _seconds(at: str) -> float:
    """Return an event's time in seconds since the epoch; 0 if it cannot be read."""
    try:
        return min(max(datetime.fromisoformat(at).timestamp(), 0.0), LATEST)
    except (ValueError, OverflowError):
        return 0.0
