"""Compares this gateway's definitions with its peer's every few seconds, and raises the alarm. Both agents do."""

import json
import logging
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from ...core import values
from ...core.health.alarms import Alarm
from ...core.i18n.sentence import Sentence
from ...core.linux import file_io
from ...core.linux.clock import boot_time_s, poll
from ...core.node.manager import Manager
from ...core.node.part import AgentCore, AgentPart
from ...core.node.peer import UnreadableReply
from ...core.node.scheduler import Periodic
from ...core.rpc.dispatch import handles
from ...errors import ClusterError, RequestRefused, cause_of
from ...version import __version__
from ..config import NOT_PREPARED
from ..in_agent.manager import ReplicationManager
from ..in_agent.process import ReplicatorProcess
from . import api, peer_api, worker_api
from .comparison import DefinitionComparison, Lister, Mismatch, compare
from .dependencies import cut_sql
from .differences import DefinitionDifference, list_differences
from .listing import MAX_PAGE_BYTES, make_digest
from .wording import join_names
from .worker_api import DetailsPage, Page, Summary, SummaryReply

log = logging.getLogger(__name__)
FILE_NAME: Final = "definitions.json"
INTERVAL_S: Final = 10.0
#: A difference raises the alarm after this many seconds. Until then, somebody may be on the way to the other gateway.
ALARM_DELAY_S: Final = 120.0
#: A result stays for this many seconds while a database or the peer doesn't answer.
MAX_AGE_S: Final = 60.0
#: How many seconds a comparison waits for both catalogs.
READ_TIMEOUT_S: Final = 15.0
READ_POLL_INTERVAL_S: Final = 0.5
_NOT_YET: Final = Sentence("The definitions have not been compared yet.")
#: Asks for a summary, and says for how many seconds it has been asked for.
Summarizer = Callable[[float], SummaryReply]


@dataclass(frozen=True)
class _Result:
    """:param since: when each object began to differ, by its name."""

    obstacle: str = _NOT_YET
    summaries: tuple[Summary, Summary] | None = None
    differences: dict[str, DefinitionDifference] = field(default_factory=dict)  #: by their fingerprints
    since: dict[str, float] = field(default_factory=dict)


def await_summary(ask: Summarizer) -> Summary:
    """Return a summary that has every change from before this call.

    :raises RequestRefused: a gateway is still reading its catalog.
    """
    began_at = boot_time_s()
    for _attempt in poll(READ_TIMEOUT_S, READ_POLL_INTERVAL_S):
        if summary := ask(boot_time_s() - began_at)["summary"]:
            return summary
    raise RequestRefused(_NOT_YET, Sentence("Try again in a moment."))


def _require_acceptable(key: str, difference: DefinitionDifference | None) -> None:
    if difference is None:
        raise RequestRefused(Sentence("No present difference has the id %(id)s.", id=key), Sentence("Reload the list."))
    if difference.can_stop:
        raise RequestRefused(
            Sentence(
                "This difference can stop replication, so it cannot be accepted: %(name)s.",
                name=join_names([difference]),
            ),
            Sentence("Make the same change on both gateways. The page “What is shared” has the SQL."),
        )


class DefinitionsManager(AgentPart, Manager):
    """Knows the differences, and which of them an operator has accepted. It refuses nothing and moves no role."""

    def __init__(
        self, core: AgentCore, replication: ReplicationManager | None, worker: ReplicatorProcess | None
    ) -> None:
        super().__init__(core)
        self._replication = replication
        self._worker = worker
        self._path = Path(core.config.state_dir, FILE_NAME)
        self._accepted = self._load()
        self._lock = threading.Lock()
        self._result = _Result()
        self._compared_at = 0.0

    def schedule_jobs(self, schedule: Callable[[Periodic], None]) -> None:
        if self._replication:
            jobs: Periodic = {Sentence("data: definitions"): (INTERVAL_S, self.compare)}
            self._replication.supervisor.when_shared(lambda: schedule(jobs))

    def on_leave(self) -> None:
        self._result = _Result()

    # -- comparing ----------------------------------------------------------------------------------------------

    def compare(self) -> str:
        with self._lock:
            try:
                self._result = self._compare()
                self._compared_at = boot_time_s()
            except ClusterError as error:  # other alarms tell of it
                if boot_time_s() - self._compared_at > MAX_AGE_S or self._result.obstacle:
                    self._result = _Result(error.message)
                return error.message
        return self._result.obstacle or Sentence("OK")

    def _compare(self) -> _Result:
        if self._worker is None or not self._worker.shared:
            return _Result(NOT_PREPARED)
        peer = self._store.peer()
        if self._cluster.peer() is None or peer is None:
            return _Result(Sentence("The other gateway has not joined yet."))
        different = _Result(Sentence("The definitions are not compared while the gateways run different releases."))
        if (peer.firmware, peer.version) != (self._config.firmware_version, __version__):
            return different
        own = await_summary(self.summarize)
        theirs = await_summary(lambda waited_s: self._rpc.send(peer_api.PeerSummarize(waited_s=waited_s)))
        if own["is_migrating"] or theirs["is_migrating"] or own["revision"] != theirs["revision"]:
            return different
        if (own, theirs) == self._result.summaries:
            return self._result
        found = self._list_differences(own, theirs)
        now = boot_time_s()
        differences = {self._make_fingerprint(each, peer.node_id): each for each in found}
        # An accepted object that changes again gets the whole delay.
        waiting = {each.name for each in self._select_open(self._result).values()}
        since = {each.name: self._result.since[each.name] if each.name in waiting else now for each in found}
        return _Result("", (own, theirs), differences, since)

    def _list_differences(self, own: Summary, theirs: Summary) -> list[DefinitionDifference]:
        send = self._rpc.send
        comparison = compare(
            own, theirs, self.list_definitions, lambda buckets: send(peer_api.PeerListDefinitions(buckets=buckets))
        )
        describers = self._get_details, lambda names: send(peer_api.PeerGetDetails(names=names))
        try:
            return list_differences((own, theirs), comparison, describers)
        except KeyError, ValueError:
            raise UnreadableReply() from None

    def compare_before_joining(
        self, summarize_peer: Summarizer, list_peer: Lister, peer_id: str
    ) -> DefinitionComparison:
        """Leave out what was accepted when these two gateways were last a pair. That still counts after the join."""
        worker = self._worker
        if worker is None or self._replication is None:
            return DefinitionComparison([], [])
        theirs = await_summary(summarize_peer)
        with self._replication.supervisor.run_without_config() as (dsn, _scope):
            own = await_summary(lambda _waited_s: worker.send(worker_api.Summarize(dsn=dsn)))
            found = compare(
                own, theirs, lambda buckets: worker.send(worker_api.ListDefinitions(buckets=buckets)), list_peer
            )
        unaccepted = [each for each in found.differences if self._make_fingerprint(each, peer_id) not in self._accepted]
        return replace(found, differences=unaccepted)

    def _make_fingerprint(self, difference: DefinitionDifference | Mismatch, peer_id: str) -> str:
        """Return a value that is the same on both gateways, until either definition changes."""
        own, peer = difference.digests
        return make_digest(difference.printed_name, *sorted([self._cluster.node_id + own, peer_id + peer]))

    def _select_open(self, result: _Result) -> dict[str, DefinitionDifference]:
        """Return the differences that aren't accepted. 0.13.0 may have stored one that can stop replication."""
        return {key: each for key, each in result.differences.items() if each.can_stop or key not in self._accepted}

    def summarize(self, waited_s: float) -> SummaryReply:
        if self._worker is None or self._replication is None or self._replication.supervisor.applied is None:
            raise RequestRefused(Sentence("Replication is not set up yet."), Sentence("Try again in a moment."))
        return self._worker.send(worker_api.Summarize(waited_s=waited_s))

    @handles(peer_api.PeerSummarize)
    def summarize_for_peer(self, request: peer_api.PeerSummarize) -> SummaryReply:
        return self.summarize(request.waited_s)

    def list_definitions(self, buckets: list[int]) -> Page:
        if self._worker is None:
            raise RequestRefused(NOT_PREPARED)
        return self._worker.send(worker_api.ListDefinitions(buckets=buckets))

    @handles(peer_api.PeerListDefinitions)
    def list_definitions_for_peer(self, request: peer_api.PeerListDefinitions) -> Page:
        return self.list_definitions(request.buckets)

    def _get_details(self, names: list[str]) -> DetailsPage:
        if self._worker is None:
            raise RequestRefused(NOT_PREPARED)
        return self._worker.send(worker_api.GetDetails(names=names))

    @handles(peer_api.PeerGetDetails)
    def get_details_for_peer(self, request: peer_api.PeerGetDetails) -> DetailsPage:
        return self._get_details(request.names)

    # -- telling ------------------------------------------------------------------------------------------------

    def alarms(self) -> Iterator[Alarm]:
        result, now = self._result, boot_time_s()
        passive = 1 if self._cluster.role() == "active" else 0
        lasting = [
            each
            for each in self._select_open(result).values()
            if not each.has_schema_alarm[passive] and now - result.since[each.name] >= ALARM_DELAY_S
        ]
        if not lasting:
            return
        names = join_names(sorted(lasting, key=lambda each: (not each.can_stop, each.is_index)))
        remedy = Sentence(
            "Make the same change on both gateways. The page “What is shared” has the SQL. If the difference is "
            "intended, accept it there, or run `%(command)s`.",
            command=api.ACCEPT_COMMAND,
        )
        if any(each.can_stop for each in lasting):
            text = Sentence(
                "A row could stop replication, now or after a failover, because the gateways differ in these: "
                "%(names)s.",
                names=names,
            )
            remedy = Sentence("Make the same change on both gateways. The page “What is shared” has the SQL.")
            yield Alarm("definitions_differ", "warning", text, remedy)
        elif all(each.is_index for each in lasting):
            text = Sentence(
                "Queries may be slower after a failover, because only one gateway has these: %(names)s.", names=names
            )
            yield Alarm("indexes_differ", "warning", text, remedy)
        else:
            text = Sentence(
                "A failover would change what the database does, because the gateways differ in these: %(names)s.",
                names=names,
            )
            yield Alarm("definitions_differ", "warning", text, remedy)

    @handles(api.GetDifferences)
    def get_differences(self, request: api.GetDifferences) -> api.Differences:
        if request.is_fresh:
            self.compare()
        return self._describe(self._result)

    def _describe(self, result: _Result) -> api.Differences:
        peer = self._cluster.peer()
        listed: list[api.DefinitionDifferenceJson] = []
        size = 0
        gateways = self._config.node_name, peer.name if peer else ""
        unaccepted = self._select_open(result)
        for fingerprint, each in sorted(result.differences.items(), key=lambda item: item[0] not in unaccepted):
            entry = api.DefinitionDifferenceJson(
                id=fingerprint,
                name=each.name,
                sql=dict(zip(gateways, each.sql, strict=True)),
                changes=dict(zip(gateways, map(cut_sql, each.changes), strict=True)),
                can_stop_replication=each.can_stop,
                is_accepted=fingerprint not in unaccepted,
            )
            size += len(json.dumps(entry))
            if listed and size > MAX_PAGE_BYTES:
                break
            listed.append(entry)
        return api.Differences(
            differences=listed,
            open=len(unaccepted),
            more=len(result.differences) - len(listed),
            digest=make_digest(*result.differences),
            obstacle=result.obstacle,
        )

    # -- accepting ----------------------------------------------------------------------------------------------

    @handles(api.AcceptDifferences)
    def accept(self, request: api.AcceptDifferences) -> api.Differences:
        self.compare()
        result = self._result
        if result.obstacle:
            raise RequestRefused(result.obstacle, Sentence("Try again later."))
        if request.digest not in ("", make_digest(*result.differences)):
            raise RequestRefused(Sentence("The differences have changed meanwhile."), Sentence("Reload the list."))
        for key in request.ids:
            _require_acceptable(key, result.differences.get(key))
        unaccepted = self._select_open(result)
        chosen = {key: unaccepted[key] for key in request.ids or unaccepted if key in unaccepted}
        new = {key: each for key, each in chosen.items() if not each.can_stop}
        fingerprints = [key for key in result.differences if key in new or key not in unaccepted]
        fingerprints = fingerprints[: peer_api.MAX_ACCEPTED]
        self._rpc.send(peer_api.PeerAccept(fingerprints=fingerprints))
        self._save(fingerprints)
        if new:
            names = join_names(list(new.values()))
            text = Sentence("These definitions may differ between the gateways: %(names)s.", names=names)
            self._store.record("definitions_accepted", "info", text)
        return self._describe(result)

    @handles(peer_api.PeerAccept)
    def accept_for_peer(self, request: peer_api.PeerAccept) -> None:
        self._save(request.fingerprints)

    def _save(self, fingerprints: list[str]) -> None:
        try:
            file_io.write(self._path, json.dumps(fingerprints))
        except OSError as error:
            raise RequestRefused(
                Sentence("%(path)s cannot be written: %(cause)s.", path=str(self._path), cause=cause_of(error)),
                Sentence("Try again later."),
            ) from None
        self._accepted = frozenset(fingerprints)

    def _load(self) -> frozenset[str]:
        try:
            return frozenset(values.read(list[str], json.loads(self._path.read_bytes())))
        except FileNotFoundError:
            return frozenset()
        except (OSError, ValueError, RecursionError) as error:
            log.warning("%s cannot be read, so no difference counts as accepted: %s", self._path, cause_of(error))
            return frozenset()
