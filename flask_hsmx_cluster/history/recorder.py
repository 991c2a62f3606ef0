"""Fills the history file: a sample a minute, this gateway's events, and a copy of the other gateway's rows."""

import math
import threading
import time
from collections import deque
from contextlib import suppress

from ..core.health.events import MAX_TIME
from ..core.health.snapshot import Snapshot
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.node.part import AgentCore, AgentPart
from ..core.rpc.dispatch import handles
from ..errors import ClusterError
from .archive import MAX_ROWS, Archive, RecordedCluster, Sample
from .facts import parse_time
from .peer_api import MAX_PAGE_SAMPLES, GetHistoryPage, HistoryPage

SAMPLE_INTERVAL_S = 60.0
#: If two samples are more than this many seconds apart, the agent is considered to have been down in between.
MAX_SAMPLE_GAP_S = 150.0
#: A sample is flagged as a possible role change at least this often, so that the timeline recovers from a clock jump.
EDGE_INTERVAL_S = 3600.0
#: Maximum number of samples buffered in memory while the disk is full.
MAX_PENDING_SAMPLES = 1440
#: Size limit of the events in one reply to the other gateway.
MAX_PAGE_BYTES = 150_000
#: Events read from the node store in one batch. The store is locked during the read.
STORE_PAGE_EVENTS = 100


class Recorder(AgentPart):
    """Writes both gateways' events and samples to the archive.

    Thread-safe. No lock is held during a request to the peer.
    """

    def __init__(self, core: AgentCore, archive: Archive) -> None:
        super().__init__(core)
        self._archive = archive
        self._lock = threading.Lock()
        self._started_at = time.time()
        self._last_alive_at = archive.get_touch_time()  # of the previous agent
        self._last_sample: Sample | None = None
        self._sampled_at = 0.0  # when the last sample was taken, in seconds on the boot clock
        self._edge_at = 0.0  # when a possible role change was last flagged, in seconds on the boot clock
        self._event_count = -1  # how many events the node store had recorded at the last sample
        # These counters of the node store and the archive show whether anything has changed since the last full copy.
        self._copied_at_counts = (-1, -1)
        # These hold this gateway's node id, and the id of the last event recorded under a previous node id.
        self._node = ""
        self._last_inherited_id = 0
        self._recorded_cluster: RecordedCluster | None = None  # cached from the archive
        self.pending: deque[Sample] = deque(maxlen=MAX_PENDING_SAMPLES)

    # This gateway ---------------------------------------------------------------------------------------

    def sample(self, snapshot: Snapshot, only_changes: bool = False) -> None:
        """Store a sample of this gateway's state, taken from a heartbeat snapshot.

        :param only_changes: store it only if a role or the event log has changed since the last sample.
        """
        role = snapshot["node"]["role"]
        peer_role = snapshot["peer"]["role"] if snapshot["peer"] else ""
        with self._lock:
            last = self._last_sample
            at = time.time()
            now = boot_time_s()
            recorded = self._store.recorded
            role_changed = last is None or (role, peer_role) != (last.role, last.peer_role)
            clock_jumped = last is not None and abs(at - last.at - (now - self._sampled_at)) > 5
            has_new_events = recorded != self._event_count
            if only_changes and not (role_changed or clock_jumped or (has_new_events and now - self._sampled_at > 10)):
                return
            if last is None:
                number, off_since = self._resume_after_restart()
            else:
                number = last.id
                off_since = last.at if now - self._sampled_at > MAX_SAMPLE_GAP_S else None
            edge = (
                role_changed
                or clock_jumped
                or has_new_events
                or off_since is not None
                or now - self._edge_at > EDGE_INTERVAL_S
            )
            # Ids follow the clock, so they also rise after a damaged file was deleted.
            self._last_sample = Sample(
                max(number + 1, int(at)), at, role, peer_role, off_since, int(edge), *_read_metrics(snapshot)
            )
            self._sampled_at = now
            self._edge_at = now if edge else self._edge_at
            self._event_count = recorded
            self.pending.append(self._last_sample)
            self._archive.add(self._cluster.node_id, samples=list(self.pending))
            self.pending.clear()

    def _resume_after_restart(self) -> tuple[int, float | None]:
        """Record the agent's start, and return the last sample id and the last recorded time from before it."""
        number, at = self._archive.newest("sample", self._cluster.node_id)
        if not number:
            return 0, None
        times = (self._last_alive_at, *(parse_time(event["at"]) for event in self._store.events(20)))
        at = max([at, *(when for when in times if when < self._started_at)])
        if self._cluster.revision_state() is not None:
            booted = boot_time_s() < time.time() - at
            minutes = max(1, math.ceil((self._started_at - at) / 60))
            self._store.record(
                "started",
                "info",
                Sentence("The gateway has booted") if booted else Sentence("The agent has started"),
                [Sentence("the agent had not run for up to %(minutes)s min", minutes=minutes)],
            )
        return number, at

    def copy_own_events(self, pages: int) -> bool:
        """Copy new events from the node store to the archive. Return whether all are copied."""
        node = self._cluster.node_id
        recorded = self._store.recorded
        self._handle_node_id_change()
        former = self._handle_cluster_change()
        if (recorded, self._archive.changes) == self._copied_at_counts:
            return True
        after = max(self._archive.newest("event", node)[0], self._last_inherited_id, former)
        newest = next((event["id"] for event in self._store.events(1)), 0)
        if newest < after:
            self._archive.rewind("event", node, newest)
        after = max(after, newest - MAX_ROWS["event"])
        for start in range(after, min(newest, after + pages * STORE_PAGE_EVENTS), STORE_PAGE_EVENTS):
            events = self._store.events(
                min(STORE_PAGE_EVENTS, newest - start), min(start + STORE_PAGE_EVENTS, newest) + 1
            )
            self._archive.add(node, [(parse_time(event["at"]), event) for event in events])
        if newest > after + pages * STORE_PAGE_EVENTS:
            return False
        self._copied_at_counts = recorded, self._archive.changes
        return True

    def _handle_node_id_change(self) -> None:
        """Drop the inherited rows when a cloned disk gets a new node id, so that a join does not duplicate them."""
        with self._lock:
            node = self._cluster.node_id
            if self._node not in ("", node):
                self._last_inherited_id = max(self._last_inherited_id, self._archive.newest("event", self._node)[0])
                for table in MAX_ROWS:
                    self._archive.rewind(table, self._node, 0)
            self._node = node

    def _handle_cluster_change(self) -> int:
        """Reset the history if the cluster has changed. Return the id of the last event before the change, or 0."""
        with self._lock:
            settings = self._cluster.settings()
            node = self._cluster.node_id
            recorded_cluster = self._recorded_cluster or self._archive.recorded_cluster()
            if settings is not None and (cluster := settings.cluster_id) != recorded_cluster.cluster:
                # No event has been copied since the cluster changed, so events of the previous cluster may be left.
                copied = self._archive.newest("event", node)[0]
                latest = self._store.events(STORE_PAGE_EVENTS)
                former = (event["id"] for event in latest if event["id"] <= copied or event["kind"] == "left")
                after = max(former, default=copied) if recorded_cluster.cluster else 0
                self._archive.store_current_cluster(
                    RecordedCluster(cluster, node, after), drop=bool(recorded_cluster.cluster)
                )
                if recorded_cluster.cluster:
                    # This flags the next sample as a possible role change, so that the timeline reads it.
                    self._edge_at = -math.inf
                recorded_cluster = RecordedCluster(cluster, node, after)
            self._recorded_cluster = recorded_cluster
            return recorded_cluster.after if recorded_cluster.node == node else 0

    # The other gateway ----------------------------------------------------------------------------------

    def copy_peer_page(self, node: str) -> bool:
        """Copy one page of the peer's rows, converting their times to this clock. Return whether all are copied.

        :raises ClusterError: the other gateway does not answer, or its reply is malformed.
        """
        after = self._archive.get_newest_ids(node)
        target = self._rpc.peer()
        sent_at = time.time()
        page = self._rpc.send(GetHistoryPage(event=after["event"], sample=after["sample"]), to=target)
        replied_at = time.time()
        # Estimate the clock offset as NTP does. An offset within the measurement error counts as 0.
        min_offset = page["sent"] - replied_at
        max_offset = page["received"] - sent_at
        offset = 0.0 if min_offset <= 0 <= max_offset else (min_offset + max_offset) / 2

        def to_own_clock(at: float) -> float:
            return min(max(at - offset, 0.0), MAX_TIME)

        samples = [Sample(*row) for row in page["samples"]]
        self._archive.add(
            node,
            [
                (to_own_clock(parse_time(event["at"])), {**event, "offset_ms": round(offset * 1000)})
                for event in page["events"]
            ],
            [
                row._replace(at=to_own_clock(row.at), off_since=row.off_since and to_own_clock(row.off_since))
                for row in samples
            ],
        )
        for table in MAX_ROWS:
            if 0 < page["newest"][table] < after[table]:
                self._archive.rewind(table, node, page["newest"][table])
        reached = self._archive.get_newest_ids(node)
        return reached == after or all(reached[table] >= page["newest"][table] for table in MAX_ROWS)

    @handles(GetHistoryPage)
    def get_history_page(self, request: GetHistoryPage) -> HistoryPage:
        received = time.time()
        node = self._cluster.node_id
        with suppress(ClusterError):  # on a full disk, still serve the stored rows
            self.copy_own_events(pages=2)
        return {
            "newest": self._archive.get_newest_ids(node),
            "events": self._archive.events_after(node, request.event, MAX_PAGE_BYTES),
            "samples": [*self._archive.samples_after(node, request.sample, MAX_PAGE_SAMPLES)],
            "received": received,
            "sent": time.time(),
        }


def _read_metrics(snapshot: Snapshot) -> tuple[float | None, float | None, int | None, int | None]:
    """Return the worst round-trip time and packet loss, and, on the active gateway, the replication metrics."""
    paths = [path for path in snapshot["paths"] if path["state"] != "unknown"]
    follower = snapshot["data"]["follower"]
    return (
        max((path["rtt_ms"] for path in paths if path["state"] == "up" and path["rtt_ms"] is not None), default=None),
        max((path["loss_percent"] if path["state"] == "up" else 100.0 for path in paths), default=None),
        _clamp_to_zero(follower["lag_bytes"]) if follower else None,
        _clamp_to_zero(follower["kept_bytes"]) if follower else None,
    )


def _clamp_to_zero(size: int | None) -> int | None:
    return None if size is None else max(0, size)
