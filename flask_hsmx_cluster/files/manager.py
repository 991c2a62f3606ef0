"""File synchronisation in the agent: which gateway pulls, and whether both have the same files.

The active gateway reports changes at once, and the passive one pulls them. The passive one also makes a full pass
periodically, and whenever the digests differ. A gateway that lost the role with undelivered changes offers them first,
and the active one fetches them.
"""

from __future__ import annotations

import logging
import select
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from ..core.backoff import describe_situation
from ..core.health.alarms import Alarm
from ..core.health.proofs import Proof
from ..core.health.status import provides
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s, wait_until, wall_time
from ..core.node.api import Ping
from ..core.node.manager import WorkerManager
from ..core.node.part import AgentCore, AgentPart
from ..core.node.peer import Recipient, UnreadableReply, list_peer_routes
from ..core.node.scheduler import Periodic
from ..core.rpc.dispatch import UnknownRequest, handles, make_method_tag_decorator
from ..core.rpc.http_client import PeerRoute
from ..core.rpc.request import PeerRequest, Reply
from ..core.settings.model import DIRECT_LINKS, Settings
from ..core.values import read
from ..errors import ClusterError, PeerUnavailable, RequestRefused
from ..services.planner import ParticipantPlan
from . import api
from .config import DIGESTS_FILE, STEPS_SOCKET, Files, Transport, choose_transport
from .own_changes import NO_COPY, OwnChanges
from .peer_api import (
    Credentials,
    CredentialsReply,
    DigestsReply,
    ExchangeCredentials,
    ExchangeDigests,
    PullChanges,
    TreeDetails,
)
from .preflight import LOGIN_REMEDY, find_ssh_login_problem, host_key
from .process import FilesProcess, FilesWorkerDown
from .proof import MAX_LAG_S, Comparison, Pass, SyncEvidence
from .state_files import StateFiles
from .steps import request_step
from .sync_state import SHARING_TIMEOUT_S, Delivery, SyncState, build_tree_status
from .tree_alarms import build_tree_alarms
from .worker_api import (
    AllowDeletions,
    Configure,
    FileSyncSetup,
    GetReport,
    OwnKeys,
    PeerKeys,
    Pull,
    PullResult,
    RecordMergeBases,
    RevokeAccess,
    WorkerReport,
)

log = logging.getLogger(__name__)
#: The names of the jobs.
SET_UP_JOB = "files: set-up"
CHANGES_JOB = "files: changes"
COMPARE_JOB = "files: compare"
FULL_PASS_JOB = "files: full pass"
SET_UP_INTERVAL_S = 1.0
COMPARE_INTERVAL_S = 15.0
#: Seconds between comparisons while the gateways' files may differ: at first, and if the difference lasts.
DOUBT_INTERVAL_S = 0.5
LASTING_DOUBT_INTERVAL_S = 5.0
#: A directory that has failed its readiness check for this many seconds is compared less often.
UNPROVEN_TIMEOUT_S = 20.0
#: Once a copy has run for this many seconds, a failed readiness check is expected and raises no alarm.
LONG_PASS_S = 5.0
#: The interval of the job that reports changes, in seconds. It can be long, because each change wakes the job.
IDLE_INTERVAL_S = 60.0
#: Seconds between requests for the peer's keys: once the keys are known, and while they are still unknown.
CREDENTIALS_INTERVAL_S = 60.0
CREDENTIALS_RETRY_INTERVAL_S = 3.0
#: The worker's configuration is resent at this interval, in seconds, which also restarts a dead rsync daemon.
RECONFIGURE_INTERVAL_S = 10.0
#: The periodic job waits this many seconds for a full synchronisation, which then continues in the background.
FULL_PASS_TIMEOUT_S = 20.0
#: A requested failover waits this many seconds for changed files to reach the passive gateway.
DELIVERY_TIMEOUT_S = MAX_LAG_S + 2 * DOUBT_INTERVAL_S
DELIVERY_POLL_INTERVAL_S = 0.02
#: At most this many changes wait to be reported. A full synchronisation makes up for any that are dropped.
MAX_PENDING_CHANGES = 50
#: A fetch compares contents in a directory of up to this many bytes. In a larger one, sizes and times must do.
MAX_CHECKSUM_SIZE = 256 * 1024 * 1024
#: A gateway that stops asks at this interval, in seconds, whether its files have been fetched.
STOP_POLL_INTERVAL_S = 0.1
#: The heartbeat rounds the age of its role to this many seconds.
ROLE_AGE_PRECISION_S = 0.1


class FilesManager(AgentPart, WorkerManager[FilesProcess]):
    """Runs the file replication worker, and makes the passive gateway copy files from the active one.

    :param may_follow: returns whether this gateway's own changes may be replaced by the active gateway's files.
    """

    def __init__(self, core: AgentCore, worker: FilesProcess, may_follow: Callable[[], bool] = lambda: True) -> None:
        AgentPart.__init__(self, core)
        WorkerManager.__init__(self, worker, self._start_event_reader)
        self._may_follow = may_follow
        self._own_changes = OwnChanges(Path(core.config.state_dir, "files", DIGESTS_FILE))
        self._files = Files.from_json(core.config.files)
        self._configuration: Configure | None = None  # the last configuration that the worker has accepted
        self._configured_at = self._credentials_exchanged_at = float("-inf")
        self._own_keys: OwnKeys | None = None
        self._peer_credentials: Credentials | None = None
        self._changes: deque[PullChanges] = deque(maxlen=MAX_PENDING_CHANGES)
        self._last_change: tuple[str, int] | None = None  # the last change that the peer has reported
        self._pass_ended = threading.Event()
        self._reader_token: object = None
        self._state = SyncState()
        self._evidence = self._create_empty_sync_evidence_per_tree()
        # For each directory, when its readiness check last passed, or last failed for a known reason.
        self._settled_at = boot_time_s()
        self._recorded: set[str] = set()
        self._is_term_open = False  # this gateway has been active, and has not recorded the end of that term
        self._term_ended_at = float("-inf")
        self._exchanging = threading.Lock()  # an offer that arrived after its release would be fetched again

    def periodic_jobs(self) -> Periodic:
        return {
            SET_UP_JOB: (SET_UP_INTERVAL_S, self.set_up),
            CHANGES_JOB: (IDLE_INTERVAL_S, self.report_changes),
            COMPARE_JOB: (self._choose_compare_interval_s, self.compare),
            FULL_PASS_JOB: (float(self._files.every_s), self.run_full_sync),
        }

    def plan_participant(self, _settings: Settings) -> ParticipantPlan | None:
        """Return how file replication takes part in a role change, or None if no declared service could write files."""
        if not self._config.services:
            return None
        return ParticipantPlan(FileSyncSetup(str(Path(self._config.state_dir, STEPS_SOCKET))), delays_handover=True)

    # -- set-up -----------------------------------------------------------------------------------------------

    def set_up(self) -> str:
        """Start and configure the worker, and exchange keys with the other gateway."""
        with self._lock_worker_for_setup():
            state_dir = self._config.state_dir
            if self._cluster.peer() is None:
                if has_file_sync_keys(state_dir):
                    self._ensure_running()
                    self._worker.send(RevokeAccess(state_dir=state_dir))
                if self._worker.alive():
                    self._worker.stop()
                self._configuration = None
                self._peer_credentials = None
                self._last_change = None
                self._state = SyncState()
                self._is_term_open = False
                self._own_changes.record_no_peer(self._list_tree_names() if self._cluster.role() == "active" else ())
                return "there is no other gateway"
            self._ensure_running()
            was_active = self._is_term_open
            role = self._cluster.role()
            standing = self._heartbeat.read_standing()
            is_alone = self._heartbeat.peer_revision() is None or standing.served_alone
            if role == "active":
                self._is_term_open = True
            elif was_active:
                # Where writes never wait, nothing is fetched, and a last file would only force the role back.
                if is_alone or standing.is_strict:
                    self._record_end_of_term(standing.served_in_step)
                self._is_term_open = False
                self._configured_at = float("-inf")  # after a very short term, this alone lets the worker pull again
            if self._configure_worker_for_role(role, self._list_peer_routes()) and role == "passive":
                self._wake(FULL_PASS_JOB)
                self._wake(COMPARE_JOB)
            for evidence in self._evidence.values():
                if evidence.retries.delay_s:
                    evidence.retries.reset_if_changed(describe_situation(self._heartbeat.snapshot()))
            self._own_changes.record(self._state, role == "active", is_alone)
            self._refresh_credentials()
            return f"{role}, over {self._choose_transport()}"

    def _start_event_reader(self) -> None:
        self._configuration = None
        self._last_change = None
        self._evidence = self._create_empty_sync_evidence_per_tree()
        self._reader_token = token = object()
        threading.Thread(target=self._read_worker_events, args=(token,), name="files", daemon=True).start()

    def _configure_worker_for_role(self, role: str, routes: list[PeerRoute]) -> bool:
        """Configure the worker if necessary; return whether the role or the peer has changed."""
        credentials = self._peer_credentials or Credentials(key="", host_key="", secret="")
        wanted = Configure(
            files=self._config.files,
            state_dir=self._config.state_dir,
            role=role,
            way=self._choose_transport(),
            own=[route.local for route in routes],
            peer=PeerKeys(**credentials, addresses=tuple(route.remote for route in routes)),
        )
        former = self._configuration
        if wanted == former and boot_time_s() - self._configured_at < RECONFIGURE_INTERVAL_S:
            return False
        try:
            keys = self._worker.send(wanted)
        except FilesWorkerDown:
            self._worker.stop()  # The worker hangs. Stop it, so that the next run of set_up() restarts it.
            raise
        if keys != self._own_keys:  # The keys differ if the worker has replaced a lost key.
            self._own_keys = keys
            self._credentials_exchanged_at = float("-inf")
        if former is None or former.role != role:
            self._evidence = self._create_empty_sync_evidence_per_tree()
            self._settled_at = boot_time_s()
            self._state.offered_at = {}
            if role == "active":
                self._state.delivered = {}
                self._record_merge_bases()
        self._configuration = wanted
        self._configured_at = boot_time_s()
        ready = bool(self._peer_credentials)
        return ready and (former is None or (former.role, former.peer) != (role, wanted.peer))

    def _choose_transport(self) -> Transport:
        peer = self._store.peer()
        return choose_transport(self._config.firmware_version, peer.firmware if peer else "")

    def _list_peer_routes(self) -> list[PeerRoute]:
        """Return the routes to the peer, best first."""
        settings = self._cluster.require_settings()
        node_id = self._cluster.node_id
        peer = settings.peer_of(node_id)
        routes = list_peer_routes(settings, node_id, peer.node_id) if peer else {}
        kinds = [kind for kind in DIRECT_LINKS if kind in routes]
        return [routes[kind] for kind in self._cluster.sort_links_by_health(kinds, self._heartbeat.snapshot()["paths"])]

    def _refresh_credentials(self) -> None:
        # A pass may fail because the peer has a new host key.
        failing = any(result.error for result in self._state.report.results.values())
        every_s = CREDENTIALS_INTERVAL_S if self._peer_credentials and not failing else CREDENTIALS_RETRY_INTERVAL_S
        if boot_time_s() - self._credentials_exchanged_at < every_s:
            return
        self._credentials_exchanged_at = boot_time_s()
        try:
            self._peer_credentials = self._ask_peer(ExchangeCredentials(facts=self._get_own_credentials()))["facts"]
        except UnreadableReply:
            raise  # the caller raises an alarm
        except (PeerUnavailable, RequestRefused) as error:
            # No alarm is needed here: the peer is either starting, or its absence has its own alarm.
            log.debug("The other gateway has not sent its keys: %s", error.message)

    def _ask_peer(self, request: PeerRequest[Reply]) -> Reply:
        """Send a request to the peer. A peer without replicated directories refuses the request as unknown."""
        try:
            reply = self._rpc.send(request)
        except RequestRefused as error:
            self._state.peer_declares_no_files = isinstance(error, UnknownRequest)
            if self._state.peer_declares_no_files:
                now = boot_time_s()
                for evidence in self._evidence.values():
                    evidence.record_comparison(Comparison(now, declared=False), now)
            raise
        self._state.peer_declares_no_files = False
        return reply

    def _get_own_credentials(self) -> Credentials:
        if not self._own_keys:
            raise RequestRefused(
                Sentence("File replication is not set up on this gateway yet."), Sentence("Try again in a few seconds.")
            )
        return {"key": self._own_keys["key"], "secret": self._own_keys["secret"], "host_key": host_key(self._files)}

    @handles(ExchangeCredentials)
    def exchange_credentials(self, request: ExchangeCredentials) -> CredentialsReply:
        own = self._get_own_credentials()
        self._state.peer_declares_no_files = False
        if request.facts != self._peer_credentials:
            self._peer_credentials = request.facts
            self._wake(SET_UP_JOB)
        return {"facts": own}

    # -- changes ----------------------------------------------------------------------------------------------

    def _read_worker_events(self, token: object) -> None:
        """Read the worker's events until it ends or is replaced."""
        while (descriptor := self._worker.fileno()) is not None:
            try:
                select.select([descriptor], [], [])
            except (OSError, ValueError):
                return
            if self._reader_token is not token:
                return
            for message in self._worker.receive() or ():
                if message.get("event") == "changed":
                    self._state.record_change(message["trees"], boot_time_s())
                    self._changes.append(
                        PullChanges(
                            incarnation=message["incarnation"], revision=message["revision"], trees=message["trees"]
                        )
                    )
                    self._wake(CHANGES_JOB)
                else:  # A synchronisation has ended, or another program has changed a file on the passive gateway.
                    self._pass_ended.set()
                self._wake(COMPARE_JOB)

    def report_changes(self) -> str:
        """On the active gateway: report changes to the peer."""
        if self._cluster.role() != "active":
            self._changes.clear()
            return "this gateway is not active"
        count = 0
        while self._changes:
            change = self._changes[0]
            try:
                if not any(map(self._state.awaits_fetch, change.trees)):  # the peer must not pull that tree yet
                    self._rpc.send(change)
            except PeerUnavailable as error:
                # The report may be lost: the peer notices the missing report number and then synchronises everything.
                self._changes.clear()
                return f"not reported: {error.message}"
            if self._changes and self._changes[0] is change:
                self._changes.popleft()
            count += 1
        return f"{count} reported"

    @handles(PullChanges)
    def pull_changes(self, request: PullChanges) -> None:
        trees = request.trees
        last_change = self._last_change
        self._last_change = (request.incarnation, request.revision)
        self._state.record_change(trees, boot_time_s())
        if self._cluster.role() == "passive" and self._peer_credentials:
            missed = (
                last_change is None or last_change[0] != request.incarnation or request.revision > last_change[1] + 1
            )
            for name in trees.keys() & self._evidence.keys():
                self._evidence[name].record_change(boot_time_s())
            self._request_pull_from_worker({name: trees[name] for name in trees if not self._awaits_retry(name)})
            if missed:
                self._request_pull_from_worker(
                    {
                        name: None
                        for name in self._list_tree_names()
                        if name in trees or self._state.peer_digests.get(name)
                    }
                )

    def _awaits_retry(self, name: str) -> bool:
        """Return whether a directory's last pass has failed, and its retry, a full pass, has not begun."""
        report = self._state.report
        failed = report.results.get(name, PullResult()).error
        return bool(failed) and name not in report.in_full_pass

    def _request_pull_from_worker(self, trees: dict[str, list[str] | None], repair: bool = False) -> None:
        if self._configuration is None or not self._configuration.peer.secret:
            return  # The worker lacks the peer's keys, as after a boot. A full pass follows when it gets them.
        routes = [(route.local, route.remote) for route in self._list_peer_routes()]
        if fetches := self._configuration.role == "active":
            trees = dict.fromkeys(filter(self._state.awaits_fetch, trees))
        else:
            trees = {name: trees[name] for name in self._admit_pull(trees)}
        common_ns = self._own_changes.list_common_times()
        self._worker.send(Pull(routes=routes, trees=trees, repair=repair, common_ns=common_ns, fetches=fetches))

    def _list_tree_names(self) -> list[str]:
        return [tree.name for tree in self._files.trees]

    # -- the newest data ----------------------------------------------------------------------------------------

    def has_newer_files(self, has_newer_rows: bool) -> bool | None:
        """On the passive gateway: return whether it has changed directories that the active one has left alone.

        Return None while that is unknown, or while a gateway with newer data still copies the other directories. A
        power cut may have emptied files in them.
        """
        if not has_newer_rows and not self._own_changes.list_changed(self._state.report.digests):
            return False
        try:
            own = self._fetch_worker_report().digests
            peer = self._fetch_peer_digests()
        except ClusterError:
            return False if self._state.peer_declares_no_files else None
        if not own or not peer:
            return None
        differing = {name for name, digest in own.items() if digest and peer.get(name) not in (None, "", digest)}
        changed = {name: common for name, common in self._own_changes.list_changed(own).items() if name in differing}
        is_newer = bool(changed) and all(common in (peer[name], NO_COPY) for name, common in changed.items())
        return None if (is_newer or has_newer_rows) and differing - changed.keys() else is_newer

    def offer_own_changes(self) -> bool:
        """On the passive gateway: keep its own changes for the active one to fetch. Return whether it has any."""
        if self._is_term_open:
            self.set_up()  # it has yet to record the end of the term
        self._own_changes.offer(self._state.report.digests)
        return bool(self._own_changes.list_offered(self._state.report.digests))

    def _record_end_of_term(self, is_in_sync: bool) -> None:
        """Count the files as own changes, and forget the digests, which may predate the last write."""
        self._term_ended_at = boot_time_s()
        self._own_changes.record_end_of_term(self._state, is_in_sync)
        self._state.report.trees = {}
        self._state.peer_digests = {}
        for name in self._own_changes.list_handed_over():  # If the role returns, the peer's later versions must win.
            StateFiles(self._config.state_dir).forget_merge_base(name)

    def _admit_pull(self, names: Iterable[str]) -> list[str]:
        """Return those directories that the active gateway's files may replace now, and record that they do."""
        if self._is_term_open:
            return []
        changes = self._own_changes
        own = self._state.report.digests
        changed = changes.list_changed(own)
        kept = set(changes.list_offered(own) if changed and self._may_follow() else changed)
        if not own:  # whether they have changes is not known yet
            kept.update(changes.list_handed_over())
        admitted = [name for name in names if name not in kept]
        for name in changes.record_pull(admitted, own):
            self._state.delivered[name] = Delivery.INTERRUPTED
        return admitted

    def _select_differing(self, names: Iterable[str], own: dict[str, str]) -> tuple[str, ...]:
        """Return those directories that are known to differ. The peer drops the merge base of an equal one."""
        peer = self._state.peer_digests
        return tuple(name for name in names if own.get(name) and peer.get(name) not in (None, own[name]))

    def _release_offers(self, request: ExchangeDigests, reply: DigestsReply) -> None:
        """Let the active gateway's files replace the own changes that it has, or will never fetch."""
        for name in self._own_changes.list_changed(request.trees):
            if delivery := self._find_delivery(name, request, reply):
                if self._own_changes.release(name):
                    self._state.delivered[name] = delivery
                self._evidence[name].retries.reset()
                self._wake(FULL_PASS_JOB)

    def _find_delivery(self, name: str, request: ExchangeDigests, reply: DigestsReply) -> Delivery | None:
        if _has_peer_changes(name, request, reply):
            # After a handover, a service has begun with a nearly current file, and has its own state by now.
            is_refused = name in reply.in_use and name not in self._own_changes.list_handed_over()
            return Delivery.REFUSED if is_refused else Delivery.FETCHED
        cannot_fetch = reply.fetched is None and name in (request.offers or ())
        return Delivery.REFUSED if cannot_fetch and self._may_follow() else None

    def deliver_at_stop(self, peer: Recipient, timeout_s: float) -> None:
        """Have the peer fetch the last changes. The offer is not stored: the next start may be from a restored disk."""
        deadline = boot_time_s() + timeout_s
        if self._is_term_open:
            self._record_end_of_term(is_in_sync=True)
        with suppress(ClusterError):
            wait_until(lambda: self._offer_at_stop(peer, deadline), timeout_s, STOP_POLL_INTERVAL_S)

    def _offer_at_stop(self, peer: Recipient, deadline: float) -> bool:
        """Exchange the digests once. Return whether there is nothing more to wait for."""
        changes = self._own_changes
        if not changes.list_handed_over() or (left_s := deadline - boot_time_s()) <= 0:
            return True
        report = self._fetch_worker_report(timeout_s=left_s)
        if not (own := report.digests):
            return False
        waiting = [name for name in changes.list_handed_over() if own.get(name) and name in changes.list_changed(own)]
        if not waiting or (left_s := deadline - boot_time_s()) <= 0:
            return True
        offers = self._select_differing(waiting, own)
        request = ExchangeDigests(trees=own, details=_extract_tree_details(report), offers=offers)
        reply = self._rpc.send(request, left_s, peer)
        self._state.peer_digests = reply.trees
        for name in waiting:
            if _has_peer_changes(name, request, reply):
                changes.release(name)
        return reply.role != "active" or reply.fetched is None

    def _record_merge_bases(self) -> None:
        times = self._own_changes.list_common_times()
        common_ns = {name: times.get(name, 0) for name in self._own_changes.list_changed({})}
        active_s = self._heartbeat.snapshot()["node"]["since_s"] + ROLE_AGE_PRECISION_S
        self._worker.send(RecordMergeBases(active_s=active_s, common_ns=common_ns))

    def _fetch_offers(self, offers: tuple[str, ...] | None) -> None:
        """On the active gateway: fetch the peer's changes, unless the peer is about to get the role back."""
        state = self._state
        now = boot_time_s()
        standing = self._heartbeat.read_standing()
        if offers is None:  # A version up to 0.5.0 only says that its data is newer.
            differing = (name for name, digest in state.peer_digests.items() if digest and not state.matches(name))
            offers = tuple(name for name in differing if standing.takes_newer_data or state.awaits_fetch(name))
        state.offered_at = {
            name: state.offered_at.get(name, now)
            for name in offers
            if name in state.report.trees and (standing.keeps_role or name in state.offered_at)
        }
        for name in filter(state.awaits_fetch, state.offered_at):
            is_needless = name in state.report.in_full_pass or state.matches(name)
            if not is_needless and self._evidence[name].retries.begin_attempt_if_due(now):
                self._request_pull_from_worker({name: None}, state.report.trees[name].size <= MAX_CHECKSUM_SIZE)

    # -- full passes --------------------------------------------------------------------------------------------

    def run_full_sync(self) -> str:
        """On the passive gateway: compare all files, and pull what differs."""
        if self._cluster.role() != "passive" or not self._peer_credentials or not self._configuration:
            return "nothing to pull"
        try:
            peer_digests = self._fetch_peer_digests()
        except (PeerUnavailable, RequestRefused) as error:
            return f"not now: {error.message}"
        trees = [name for name in self._list_tree_names() if peer_digests.get(name)]
        self._pass_ended.clear()
        self._request_pull_from_worker(dict.fromkeys(trees))
        end = boot_time_s() + FULL_PASS_TIMEOUT_S
        while (busy := self._fetch_worker_report().busy) and boot_time_s() < end:
            self._pass_ended.wait(1.0)
            self._pass_ended.clear()
        self._wake(COMPARE_JOB)
        return "under way" if busy else f"{len(trees)} compared"

    def _choose_compare_interval_s(self) -> float:
        now = boot_time_s()
        if self._cluster.role() != "passive" or all(
            evidence.can_delay_next_comparison for evidence in self._evidence.values()
        ):
            self._settled_at = now
            return COMPARE_INTERVAL_S
        return DOUBT_INTERVAL_S if now - self._settled_at < UNPROVEN_TIMEOUT_S else LASTING_DOUBT_INTERVAL_S

    def compare(self) -> str:
        """See whether both gateways have the same files; on the passive one, pull what differs."""
        if not self._worker.alive() or not self._configuration:
            return "nothing to compare"
        began_at = boot_time_s()
        evidence = self._evidence
        report = self._fetch_worker_report()
        if self._state.offered_at:
            self._have_private_files_shared()
        if self._cluster.role() != "passive" or not self._peer_credentials:
            return "the other gateway compares"
        try:
            peer_digests = self._fetch_peer_digests()
        except (PeerUnavailable, RequestRefused) as error:
            for name in evidence:
                evidence[name].record_that_trees_may_differ(began_at)
            return f"not now: {error.message}"
        equal = {name: self._state.matches(name) for name in peer_digests}
        # The worker uses the peer's digests to learn which files are identical copies, and when to rescan.
        self._worker.send(GetReport(there=peer_digests))
        self._state.record_comparison(equal, boot_time_s(), wall_time("seconds"))
        for name in report.trees if peer_digests else ():
            evidence[name].record_comparison(self._build_tree_comparison(name, report, began_at), began_at)
        for name in report.trees:
            if peer_digests.get(name):
                self._pull_trees_if_due(name, report, evidence[name])
        differing = [name for name, same in equal.items() if not same and peer_digests[name] and name in report.trees]
        if report.busy or not differing:
            return f"{sum(equal.values())} of {len(self._list_tree_names())} identical"
        return f"different: {', '.join(differing)}"

    def _build_tree_comparison(self, name: str, report: WorkerReport, began_at: float) -> Comparison:
        if name not in self._state.peer_digests:
            return Comparison(began_at, declared=False)
        details = self._state.details.get(name, TreeDetails())
        result = report.results.get(name, PullResult())
        fault = ""
        if not report.trees[name].digest:
            fault = Sentence("Directory %(name)s is missing on the passive gateway.", name=name)
        elif not self._state.peer_digests[name]:
            fault = Sentence("Directory %(name)s is missing on the active gateway.", name=name)
        elif result.error:
            fault = Sentence("Directory %(name)s cannot be copied: %(error)s", name=name, error=result.error)
        elif result.asks:
            fault = Sentence("Deletions in directory %(name)s await approval.", name=name)
        return Comparison(
            at=min(began_at - details.age_s, report.checked_at.get(name, began_at)),
            equal=self._state.matches(name),
            fault=fault,
            unreadable=details.unreadable,
            pulled_at=report.pulled_at.get(name),
            complete=name in report.complete,
        )

    def _pull_trees_if_due(self, name: str, report: WorkerReport, evidence: SyncEvidence) -> None:
        """Start a directory's next pass if it is due."""
        awaits_approval = report.results.get(name, PullResult()).asks and name not in self._state.synchronised
        if name in report.in_full_pass or awaits_approval or not (due := evidence.begin_pass_if_due(boot_time_s())):
            return
        summary = report.trees[name]
        is_probe = due is Pass.PROBE and not summary.unwritable  # only a full pass corrects modes
        repair = due is Pass.REPAIR and summary.digest != self._state.peer_digests[name]
        self._request_pull_from_worker({name: [] if is_probe else None}, repair)

    def _fetch_peer_digests(self) -> dict[str, str]:
        """Return the digest of each replicated directory on the other gateway.

        :raises RequestRefused: the other gateway is not active.
        """
        with self._exchanging:
            report = WorkerReport() if self._is_term_open else self._state.report
            own = report.digests
            questions = {name: result.asks for name, result in report.results.items() if result.asks}
            offers = self._select_differing(self._own_changes.list_offered(own), own)
            details = _extract_tree_details(report)
            request = ExchangeDigests(questions=questions, trees=own, details=details, offers=offers)
            reply = self._ask_peer(request)
            if reply.role != "active":
                raise RequestRefused(Sentence("The other gateway is not active, so no files are copied from it."))
            self._state.details = reply.details
            self._state.peer_digests = reply.trees
            self._release_offers(request, reply)
        self._have_private_files_shared()
        return reply.trees

    def _have_private_files_shared(self) -> None:
        if any(details.unreadable for details in self._state.details.values()):
            # The peer's web app shares its private files when it relays a request, even one that was given up.
            with suppress(ClusterError):
                self._rpc.send(Ping(), SHARING_TIMEOUT_S)

    @handles(ExchangeDigests)
    def exchange_digests(self, request: ExchangeDigests) -> DigestsReply:
        report = self._fetch_worker_report(request.trees)
        if self._cluster.role() == "active":
            self._state.peer_digests = request.trees
            self._state.details = request.details
            self._state.questions = request.questions
            equal = {name: self._state.matches(name) for name in request.trees}
            self._state.record_comparison(equal, boot_time_s(), wall_time("seconds"))
            if self._configuration and self._configuration.role == "active":
                self._fetch_offers(request.offers)
        offered = self._state.offered_at
        fetched = tuple(name for name in offered if not self._state.awaits_fetch(name))
        in_use = tuple(name for name, result in self._state.report.results.items() if result.in_use)
        # A version up to 0.5.0 keeps its own files only while the directory seems to be missing here.
        hidden = dict.fromkeys(offered.keys() - fetched, "") if request.offers is None else {}
        return DigestsReply(
            self._cluster.role(), report.digests | hidden, _extract_tree_details(report), fetched, in_use
        )

    def _fetch_worker_report(
        self, peer_digests: dict[str, str] | None = None, timeout_s: float | None = None
    ) -> WorkerReport:
        report = read(WorkerReport, self._worker.send(GetReport(there=peer_digests), timeout_s))
        if any(at < self._term_ended_at for at in report.checked_at.values()):
            report.trees = {}  # as before the first scan: the digests may lack the term's last write
        self._state.report = report
        self._record_archive_events(report)
        return report

    # -- proofs -----------------------------------------------------------------------------------------------

    def proofs(self) -> list[Proof]:
        if self._cluster.role() != "passive" or self._cluster.peer() is None:
            return []
        configuration = self._configuration
        is_set_up = configuration is not None and configuration.role == "passive" and self._worker.alive()
        evidence = self._evidence if is_set_up else self._create_empty_sync_evidence_per_tree()
        problem = self._problem.message if self._problem else ""
        return [evidence[name].proof(boot_time_s(), problem) for name in self._list_tree_names()]

    def _create_empty_sync_evidence_per_tree(self) -> dict[str, SyncEvidence]:
        return {name: SyncEvidence(name) for name in self._list_tree_names()}

    # -- verbs ------------------------------------------------------------------------------------------------

    def await_delivery(self) -> bool:
        """On the active gateway: wait a moment for the peer to have the latest changes, and return whether it has."""
        names = self._list_tree_names()
        return wait_until(
            lambda: self._state.synchronised.issuperset(names), DELIVERY_TIMEOUT_S, DELIVERY_POLL_INTERVAL_S
        )

    def are_files_under_way(self, since: float) -> bool:
        return any(self._state.is_under_way(name, since, boot_time_s()) for name in self._list_tree_names())

    @handles(api.SyncFiles)
    def sync_files(self) -> api.SyncResult:
        """Start a full pass.

        :raises RequestRefused: this gateway is not passive.
        """
        if self._cluster.role() != "passive":
            raise RequestRefused(
                Sentence("Only the passive gateway copies files."), Sentence("Do this on the passive gateway.")
            )
        self._wake(FULL_PASS_JOB)
        return {"begun": True}

    @handles(api.AllowDeletions)
    def allow_deletions(self, request: api.AllowDeletions) -> api.AllowedDeletions:
        """Approve exactly the deletions that are pending.

        :raises RequestRefused: no deletions are pending.
        """
        tree = request.tree
        waiting = self._fetch_worker_report().results.get(tree, PullResult()).asks
        if not waiting:
            raise RequestRefused(
                Sentence("No deletions are pending for %(tree)s on this gateway.", tree=f"{tree!r:.40}"),
                Sentence("Approve deletions on the passive gateway."),
            )
        self._worker.send(AllowDeletions(tree=tree, deletions=waiting))
        text = Sentence("Deletions approved in directory %(tree)s: %(waiting)s", waiting=f"{waiting:,}", tree=tree)
        self._store.record("files_allowed", "info", text)
        self._request_pull_from_worker({tree: None})
        return {"allowed": waiting}

    def on_role_change(self) -> None:
        if self._heartbeat.read_standing().is_active:
            # The job may run late. A pass that went on until then would undo this gateway's first writes.
            self._is_term_open = True
            request_step(str(Path(self._config.state_dir, STEPS_SOCKET)), b"before_active", timeout_s=0.0)
        self._wake(SET_UP_JOB)

    def declarations(self) -> list[str]:
        return [Sentence("Directory %(name)s", name=tree.name) for tree in self._files.trees]

    @provides(api.STATUS)
    def status(self) -> api.FilesStatus:
        role = self._cluster.role()
        problem = self._problem
        return {
            "role": role,
            "way": self._choose_transport(),
            "problem": problem.message if problem else "",
            "remedy": problem.remedy if problem else "",
            "progress": _extract_progress(self._state.report),
            "trees": [
                build_tree_status(tree.name, tree.path, role, self._state, boot_time_s()) for tree in self._files.trees
            ],
        }

    def list_unreadable_files(self) -> dict[str, tuple[str, ...]]:
        """Return the paths that the web app is asked to share; see :mod:`.private_files`."""
        trees = self._state.report.trees
        return {name: summary.unreadable_paths for name, summary in trees.items() if summary.unreadable_paths}

    def directories(self) -> list[str]:
        """Return the replicated directories that exist on this gateway."""
        return [tree.path for tree in self._files.trees if Path(tree.path).is_dir()]

    # -- alarms and events ------------------------------------------------------------------------------------

    def alarms(self) -> Iterator[Alarm]:
        problem = self._problem
        if self._cluster.peer() is None:
            return
        if problem is not None:
            yield Alarm(
                "files", "warning", Sentence("Files are not replicated: %(why)s", why=problem.message), problem.remedy
            )
        if self._choose_transport() == "ssh" and (
            obstacle := find_ssh_login_problem(self._config.state_dir, host_key(self._files))
        ):
            yield Alarm(
                "files_login",
                "warning",
                Sentence("The other gateway cannot log in to copy files: %(wrong)s.", wrong=obstacle),
                LOGIN_REMEDY,
            )
        proofs = {proof.key: proof for proof in self.proofs()}
        for tree in self._files.trees:
            alarms = list(build_tree_alarms(tree, self._cluster.role(), self._state))
            yield from alarms
            yield from self._build_unverified_sync_alarm(
                tree.name, proofs.get(f"files_{tree.name}"), bool(problem or alarms)
            )

    def _build_unverified_sync_alarm(self, name: str, proof: Proof | None, is_explained: bool) -> Iterator[Alarm]:
        """Yield an alarm if a directory fails its readiness check and no other alarm reports the cause."""
        now = boot_time_s()
        progress = self._state.report.progress
        if proof is None or is_explained or (progress and now - progress.began_at > LONG_PASS_S):
            return
        if proof.evaluate("", now).is_obstacle and self._is_peer_active():
            yield Alarm(
                "files_behind_*",
                "warning",
                Sentence("Directory %(name)s is not known to be up to date on the passive gateway.", name=name),
                Sentence("Open the Files page of both gateways. Check the links between them, and the agents' logs."),
                subject=name,
            )

    def _is_peer_active(self) -> bool:
        peer = self._heartbeat.snapshot()["peer"]
        return peer is not None and peer["role"] == "active"

    def _record_archive_events(self, report: WorkerReport) -> None:
        """Record one event for each set of archived files."""
        for name, result in report.results.items():
            if result.aside and result.aside not in self._recorded:
                self._recorded.add(result.aside)
                text = Sentence(
                    "Files in directory %(name)s that differed from the other gateway's, or existed only "
                    "on this gateway, were archived.",
                    name=name,
                )
                self._store.record("files_aside", "info", text, [result.aside])


class NoDeclaredFilesHandler:
    """Refuses the operator's requests on a gateway that has no files to synchronise."""

    @make_method_tag_decorator(api.SyncFiles)
    @make_method_tag_decorator(api.AllowDeletions)
    def refuse(self) -> NoReturn:
        raise RequestRefused(Sentence("This gateway declares no files."), Sentence("Set HSMX_CLUSTER_FILES."))


def _has_peer_changes(name: str, request: ExchangeDigests, reply: DigestsReply) -> bool:
    """Return whether the peer has fetched a directory, or has the same files anyway."""
    is_equal = bool(request.trees.get(name)) and request.trees[name] == reply.trees.get(name)
    return is_equal or (name in (request.offers or ()) and name in (reply.fetched or ()))


def _extract_progress(report: WorkerReport) -> api.CopyProgress | None:
    progress = report.progress
    if not progress:
        return None
    return api.CopyProgress(
        tree=progress.tree,
        files=progress.files,
        size=progress.size,
        of_files=progress.of_files,
        of_size=progress.of_size,
    )


def _extract_tree_details(report: WorkerReport) -> dict[str, TreeDetails]:
    now = boot_time_s()
    return {
        name: TreeDetails(
            modes=summary.modes,
            age_s=int(max(0.0, now - report.checked_at.get(name, now))),
            unreadable=bool(summary.unreadable_count),
            links=tuple(fingerprint for _path, fingerprint in summary.links),
            complete=name in report.complete,
        )
        for name, summary in report.trees.items()
    }


def has_file_sync_keys(state_dir: str) -> bool:
    """Return whether this gateway has keys for file replication from a current or former cluster."""
    return (Path(state_dir) / "files" / "key").exists()
