"""The agent's side of the history: one job that records, and the answers to the verbs that read."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ..agent.cluster import Cluster
from ..agent.manager import Manager
from ..agent.scheduler import Periodic
from ..errors import ClusterError, PeerUnavailable, RequestRefused
from ..linux.clock import boot_time_s
from ..peer.rpc import NOT_UNDERSTOOD, PeerRPC
from ..sentence import Sentence
from ..values import Json
from . import gaps, timeline
from .archive import FILE_NAME, KEPT, METRICS, Archive, Head
from .config import SPANS
from .gaps import Gap, Lane
from .recorder import SAMPLE_INTERVAL_S, Recorder
from .timeline import Incident, Point, Record, iso

COPY_JOB = "copy history"
#: Period of copying while rows are left, and while the agent has just started, s.
CATCH_UP_INTERVAL_S = 5.0
#: Pages copied in one run of the job.
PAGES = 10
#: A reader makes the job run at once if the copy is older than this, s.
FRESH_S = 10.0
#: Limits of the events in one incident: their number, and their characters.
MAX_STORY = 300
MAX_STORY_SIZE = 120_000
#: The latest times without an active gateway that are listed.
MAX_GAPS = 100
_NO_RECORD = Record((), (), 0.0)


class _Strip(NamedTuple):
    """The part of an answer to ``history`` that changes only with a new record.

    :param lanes: by a member's id and name.
    """

    lanes: dict[tuple[str, str], list[Point]]
    gaps: list[Gap]
    incidents: Json


class HistoryManager(Manager):
    """:param soon: runs a job now."""

    def __init__(self, cluster: Cluster, rpc: PeerRPC, soon: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._soon = soon
        self.archive = Archive(Path(cluster.config.state_dir) / FILE_NAME)
        self._recorder = Recorder(cluster, rpc, self.archive)
        self._started_at = boot_time_s()
        self._asked_at = -math.inf
        self._more = False
        self._problem = ""  # why the other gateway's rows may be missing
        self._reading = threading.Lock()
        self._strips: dict[str, tuple[object, _Strip]] = {}

    def periodic_jobs(self) -> Periodic:
        return {"sample": (SAMPLE_INTERVAL_S, self._sample), COPY_JOB: (self._copy_period_s, self._copy)}

    def _sample(self) -> str:
        self._recorder.sample(self._cluster.heartbeat.snapshot())
        return "stored"

    def _copy_period_s(self) -> float:
        starting = self._problem and boot_time_s() - self._started_at < SAMPLE_INTERVAL_S
        return CATCH_UP_INTERVAL_S if self._more or starting else SAMPLE_INTERVAL_S

    def _copy(self, pages: int = PAGES) -> str:
        self._asked_at = boot_time_s()
        self._more = False
        self._more = not self._recorder.copy_own(pages)
        peer = self._cluster.heartbeat.snapshot()["peer"]
        self._problem = self._copy_peer(peer, pages) if peer else ""
        return self._problem or ("rows are left" if self._more else "complete")

    def _copy_peer(self, peer: Json, pages: int) -> str:
        if peer["role"] == "unknown":
            return _not_heard(peer)
        try:
            self._more |= not any(self._recorder.copy_peer(peer["id"]) for _ in range(pages))
        except ClusterError as error:
            if isinstance(error, PeerUnavailable) or error.message != NOT_UNDERSTOOD:
                return Sentence(
                    "The latest events of %(peer)s may be missing. %(why)s", peer=peer["name"], why=error.message
                )
            return Sentence(
                "%(peer)s runs an older version and shares no history. Its own events page shows its events.",
                peer=peer["name"],
            )
        return ""

    def refresh(self, wait: bool = False) -> str:
        """Bring the file up to date for a reader. Return why rows of the other gateway may be missing, or "".

        :param wait: ask the other gateway now if it is heard, instead of leaving that to the job.
        """
        seen = self._cluster.heartbeat.snapshot()
        with suppress(ClusterError):  # a full disk: the jobs report it, and the stored rows can still be read
            self._recorder.sample(seen, only_changes=True)
            self._recorder.copy_own(pages=2)
            if wait:
                self._copy(pages=1)
        if (peer := seen["peer"]) is None:
            return ""
        if peer["role"] == "unknown":
            return _not_heard(peer)
        if boot_time_s() - self._asked_at > FRESH_S:
            self._soon(COPY_JOB)
        return self._problem

    def gateways(self) -> list[tuple[str, str]]:
        """Return id and name of the members, in the same order on both."""
        revision_state = self._cluster.revision_state()
        if revision_state is None:
            return [(self._cluster.node_id, self._cluster.config.node_name)]
        return sorted(
            ((node.node_id, node.name) for node in revision_state.applied.settings.nodes), key=lambda pair: pair[::-1]
        )

    # Verbs ----------------------------------------------------------------------------------------------

    def history(self, span: str, limit: int, before: int | None) -> Json:
        """Return lanes, marks, incidents and gaps. It never waits for the other gateway."""
        problem = self.refresh()
        now = time.time()
        window = SPANS[span].window(now)
        with self._reading:  # many open pages ask for the same, and one computes it
            key = self.archive.changes, len(self._recorder.pending), window, self.gateways(), limit, before
            if span not in self._strips or self._strips[span][0] != key:
                self._strips[span] = key, self._strip(*window, limit, before or math.inf)
            strip = self._strips[span][1]
        return {
            "span": span,
            "since": iso(window[0]),
            "until": iso(window[1]),
            "lanes": [
                {"node_id": node, "name": name, "periods": timeline.periods(points, now)}
                for (node, name), points in strip.lanes.items()
            ],
            "gaps": [gap.as_dict() for gap in reversed(strip.gaps) if gap.is_long(now)],
            **strip.incidents,
            "problem": problem,
        }

    def _strip(self, since: float, until: float, limit: int, before: float) -> _Strip:
        revision_state = self.archive.revision_state()
        events = timeline.in_order(revision_state)
        members = self.gateways()
        lanes = self._lanes([node for node, _ in members], revision_state, until)
        candidates = [gap for gap in gaps.find(list(lanes.values()), events) if gap.until > since][-MAX_GAPS:]
        bodies = self.archive.bodies(event for gap in candidates for event in gap.ending)
        incidents = [incident for incident in timeline.incidents(events) if since <= incident.lead.at < until]
        return _Strip(
            {(node, name): timeline.visible_part(lanes[node].points, since, until) for node, name in members},
            list(gaps.corrected(candidates, bodies)),
            self._list(incidents, until - since, limit, before),
        )

    def _lanes(self, members: Sequence[str], revision_state: Sequence[Head], until: float) -> dict[str, Lane]:
        """Return the lanes of the members and of former members, by id."""
        records = {
            node: self._record(node, revision_state) for node in {*members, *(head.node for head in revision_state)}
        }
        lanes = {}
        for node, record in records.items():
            others = (records[member] for member in members if member != node)
            witness = next(others, _NO_RECORD) if node in members else _NO_RECORD
            lanes[node] = Lane(timeline.lane(record, witness, until), record.until, node in members)
        if len(members) == 1:  # a former member may have left no record
            lanes[""] = Lane(timeline.lane(_NO_RECORD, records[members[0]], until), 0.0, member=False)
        return lanes

    def _list(self, incidents: Sequence[Incident], span_s: float, limit: int, before: float) -> Json:
        marks = timeline.marks(incidents, span_s)
        earlier = [entry for entry in reversed(incidents) if int(entry.at * 1000) < before]
        last = next((entry for entry in reversed(incidents) if entry.moves), None)
        shown = [*earlier[:limit], *([last] if last else []), *(entry for entry, _ in marks)]
        bodies = self.archive.bodies({event for entry in shown for event in entry.telling})
        return {
            "marks": [{**entry.summary(bodies), "more": more} for entry, more in marks],
            "last_failover": last.summary(bodies) if last else None,
            "incidents": [entry.summary(bodies) for entry in earlier[:limit]],
            "total": len(incidents),
            "before": int(earlier[limit - 1].at * 1000) if 0 < limit < len(earlier) else None,
        }

    def _record(self, node: str, revision_state: Sequence[Head]) -> Record:
        edges = self.archive.edges(node)
        events = [event for event in revision_state if event.node == node]
        if node == self._cluster.node_id:
            return Record([*edges, *list(self._recorder.pending)], events, math.inf)
        return Record(edges, events, max(self.archive.newest(table, node)[1] for table in KEPT))

    def incident(self, link: str) -> Json:
        """Return the incident to which an event belongs.

        :param link: an event's name; a bare id names one of this gateway; "": the last failover, or incident.
        :raises RequestRefused: there is no such event.
        """
        problem = self.refresh(wait=True)
        with self._reading:
            events = timeline.in_order(self.archive.revision_state())
            found = timeline.incidents(events)
        link = f"{self._cluster.node_id[:8]}-{link}" if link.isdigit() else link
        incident = _find(link, events, found)
        around = timeline.story(incident, events)
        first = max(0, min(around.index(incident.events[0]) - 20, len(around) - MAX_STORY))
        story = around[first : first + MAX_STORY]
        bodies = self.archive.bodies({*story, *incident.telling})
        shown = []
        size = 0
        for head in filter(bodies.__contains__, story):
            body = bodies[head]
            size += sum(len(ascii(text)) for text in (body["text"], *body["evidence"]))
            if size <= MAX_STORY_SIZE:
                shown.append(
                    {
                        "offset_ms": 0,
                        **body,
                        "user": body.get("user") or "",
                        "at": iso(head.at),
                        "node_id": head.node,
                        "lead": head == incident.lead,
                    }
                )
        return {
            **incident.summary(bodies),
            "events": shown,
            "omitted": len(around) - len(shown),
            "gateways": [name for _, name in self.gateways()],
            "clock": self._cluster.config.node_name,
            "previous": next((entry.events[0].link for entry in reversed(found) if entry.at < incident.at), None),
            "next": next((entry.events[0].link for entry in found if entry.at > incident.at), None),
            "problem": problem,
        }

    def graphs(self, span: str) -> Json:
        """Return mean and maximum of each metric for each step in which either gateway took a sample."""
        self.refresh()
        chosen = SPANS[span]
        since, until = chosen.window(time.time())
        rows = self.archive.aggregated(since, until, chosen.step_s)
        return {
            "span": span,
            "since": iso(since),
            "until": iso(until),
            "step_s": chosen.step_s,
            "series": {
                name: [
                    {"at": iso(since + row[0] * chosen.step_s), "mean": row[at], "max": row[at + 1]}
                    for row in rows
                    if row[at] is not None
                ]
                for name, at in zip(METRICS, range(1, 2 * len(METRICS), 2), strict=True)
            },
        }


def _not_heard(peer: Json) -> str:
    return Sentence("%(peer)s is unreachable, so its latest events may be missing.", peer=peer["name"])


def _find(link: str, events: Sequence[Head], found: Sequence[Incident]) -> Incident:
    if not link:
        if not found:
            raise RequestRefused(Sentence("No incident is recorded."), Sentence("Nothing needs to be done."))
        return next((entry for entry in reversed(found) if entry.moves), found[-1])
    event = next((event for event in events if event.link == link), None)
    if event is None:
        raise RequestRefused(
            Sentence("This gateway has no record of incident %(link)s.", link=link),
            Sentence(
                "Check the link, or open it on the other gateway. The last %(count)s events of each gateway are kept.",
                count=KEPT["event"],
            ),
        )
    around = [entry for entry in found if entry.at <= event.at <= entry.events[-1].at]
    return max(around, key=lambda entry: event in entry.events, default=Incident([event], []))
