"""File synchronisation in the agent: which gateway pulls, and whether both have the same files.

The active gateway reports changes at once, and the passive one pulls them. The passive one also makes a full pass
periodically, and whenever the digests differ.
"""

from __future__ import annotations

import logging
import select
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Any

from ..agent.cluster import Cluster
from ..agent.manager import WorkerManager, problem_status
from ..agent.scheduler import Periodic
from ..agent.workers import FilesDown, FilesProcess
from ..alarms import Alarm, AlarmRegistry
from ..core.health.status import provides
from ..errors import PeerUnavailable, RequestRefused
from ..linux.clock import boot_time_s, wall_time
from ..peer.http_client import PeerRoute
from ..peer.rpc import NOT_UNDERSTOOD, PeerRPC, routes_between
from ..readiness import Proof
from ..sentence import Sentence
from . import api, peer_replies
from .config import Files, Way, way
from .preflight import LOGIN_REMEDY, host_key, login_problem
from .proof import MAX_LAG_S, Comparison, Evidence
from .status import Seen, tree_state
from .tree_alarms import tree_alarms

log = logging.getLogger(__name__)
#: The names of the jobs.
SET_UP = "files: set-up"
CHANGES = "files: changes"
COMPARE = "files: compare"
WHOLE = "files: full pass"
SET_UP_INTERVAL_S = 1.0
COMPARE_INTERVAL_S = 15.0
#: Replaces that period while a proof is in doubt, s: at first, and once the doubt has lasted.
DOUBT_INTERVAL_S = 0.5
LASTING_DOUBT_INTERVAL_S = 5.0
#: A proof that fails for this long is an alarm, s.
UNPROVEN_TIMEOUT_S = 20.0
#: A pass that has run for this long explains a failing proof, s.
LONG_PASS_S = 5.0
#: Changes wake their job, so its period is long.
IDLE_S = 60.0
#: How often the peer's keys are requested, s: once they are known, and before.
FACTS_INTERVAL_S = 60.0
FACTS_SOON_S = 3.0
#: The worker is configured again this often, s. That restarts a dead rsync daemon.
RECONFIGURE_S = 10.0
#: How long the job waits for a full pass, s. A longer pass continues.
MAX_WAIT_S = 20.0
#: A requested failover waits this long for a changed directory, s. After that, its proof tells busy from stuck.
DELIVERY_TIMEOUT_S = MAX_LAG_S + 2 * DOUBT_INTERVAL_S
DELIVERY_POLL_INTERVAL_S = 0.02
#: Limit on unreported changes. A full pass covers those that are dropped.
MAX_NEWS = 50


class FilesManager(WorkerManager[FilesProcess]):
    """Runs the files worker, and lets a passive gateway pull.

    :param soon: has a job run now.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, worker: FilesProcess, soon: Callable[[str], None]) -> None:
        super().__init__(worker, self._listen)
        self._cluster = cluster
        self._rpc = rpc
        self._soon = soon
        self._files = Files.from_json(cluster.config.files)
        self._configured_at = self._facts_at = float("-inf")
        self._own: dict[str, str] = {}
        self._peer_facts: dict[str, str] | None = None
        self._changes: deque[dict[str, Any]] = deque(maxlen=MAX_NEWS)
        self._mark: tuple[str, int] | None = None  # the last change that the peer has reported
        self._passed = threading.Event()
        self._hearing: object = None
        self._seen = Seen()
        self._evidence = self._no_evidence()
        self._proven_at: dict[str, float] = {}  # by tree: when its proof last held, or had a reason not to
        self._settled_at = boot_time_s()
        self.registry = AlarmRegistry(cluster.store.record)
        self._recorded: dict[str, str] = {}
        rpc.handle("files_facts", self._on_facts)
        rpc.handle("files_state", self._on_state)
        rpc.handle("files_changed", self._on_changed)

    def periodic_jobs(self) -> Periodic:
        return {
            SET_UP: (SET_UP_INTERVAL_S, self.set_up),
            CHANGES: (IDLE_S, self.tell_changes),
            COMPARE: (self._compare_interval_s, self.compare),
            WHOLE: (float(self._files.every_s), self.whole_pass),
        }

    # -- set-up -----------------------------------------------------------------------------------------------

    def set_up(self) -> str:
        """Let the process run and know the role, and exchange keys with the other gateway."""
        try:
            with self._setting_up():
                return self._set_up()
        finally:
            self.update_alarms()

    def _set_up(self) -> str:
        revision_state = self._cluster.revision_state()
        state_dir = self._cluster.config.state_dir
        if revision_state is None or not self._cluster.has_peer(revision_state):
            if has_keys(state_dir):
                self._ensure_running()
                self._worker.ask("forget", state_dir=state_dir)  # nobody may log in any more
            if self._worker.alive():
                self._worker.stop()
            self._in_force = None
            self._peer_facts = None
            self._mark = None
            self._seen = Seen()
            return "there is no other gateway"
        self._ensure_running()
        routes = self._routes()
        role = self._cluster.role()
        if (
            self._set_role(role, [route.local for route in routes], [route.remote for route in routes])
            and role == "passive"
        ):
            self._soon(WHOLE)
            self._soon(COMPARE)
        self._exchange_facts()
        return f"{role}, over {self._way()}"

    def _listen(self) -> None:
        self._mark = None
        self._evidence = self._no_evidence()
        self._hearing = hearing = object()
        threading.Thread(target=self._hear, args=(hearing,), name="files", daemon=True).start()

    def _set_role(self, role: str, own: list[str], remote: list[str]) -> bool:
        """Configure the worker if necessary; return whether the role or the peer has changed."""
        facts = self._peer_facts or {"key": "", "host_key": "", "secret": ""}
        wanted: dict[str, Any] = {
            "files": self._cluster.config.files,
            "state_dir": self._cluster.config.state_dir,
            "role": role,
            "way": self._way(),
            "own": own,
            "peer": {**facts, "addresses": remote},
        }
        former = self._in_force
        if wanted == former and boot_time_s() - self._configured_at < RECONFIGURE_S:
            return False
        try:
            keys = {str(key): str(value) for key, value in self._worker.ask("configure", **wanted).items()}
        except FilesDown:
            self._worker.stop()  # it hangs; the next set-up starts it
            raise
        if keys != self._own:  # a lost key was replaced
            self._own = keys
            self._facts_at = float("-inf")
        if former is None or former["role"] != role:
            self._evidence = self._no_evidence()
            self._settled_at = boot_time_s()
        self._in_force = wanted
        self._configured_at = boot_time_s()
        ready = bool(self._peer_facts)
        return ready and (former is None or (former["role"], former["peer"]) != (role, wanted["peer"]))

    def _way(self) -> Way:
        peer = self._cluster.store.peer()
        return way(self._cluster.config.firmware_version, peer.firmware if peer else "")

    def _routes(self) -> list[PeerRoute]:
        """Return the routes to the peer, best first."""
        revision_state = self._cluster.require_revision_state()
        settings = revision_state.applied.settings
        node_id = self._cluster.node_id
        peer = settings.peer_of(node_id)
        found = routes_between(settings, node_id, peer.node_id) if peer else {}
        kinds = [kind for kind in ("sync", "backup") if kind in found]
        return [found[kind] for kind in self._cluster.best_first(kinds, self._cluster.heartbeat.snapshot()["paths"])]

    def _exchange_facts(self) -> None:
        failing = any(result["error"] for result in self._seen.shown.get("results", {}).values())  # a new host key?
        every_s = FACTS_INTERVAL_S if self._peer_facts and not failing else FACTS_SOON_S
        if boot_time_s() - self._facts_at < every_s:
            return
        self._facts_at = boot_time_s()
        try:
            answer = self._ask_peer("files_facts", facts=self._facts())
        except (PeerUnavailable, RequestRefused) as error:  # the peer is starting, or its absence has an alarm
            log.debug("The other gateway has not sent its keys: %s", error.message)
            return
        self._peer_facts = peer_replies.facts(answer.get("facts"))

    def _ask_peer(self, verb: str, **arguments: Any) -> dict[str, Any]:
        """Ask the other gateway. It understands no request about files if it declares no directories."""
        try:
            answer = self._rpc.ask(verb, timeout_s=3.0, **arguments)
        except RequestRefused as error:
            self._seen.peer_has_none = error.message == NOT_UNDERSTOOD
            if self._seen.peer_has_none:
                now = boot_time_s()
                for evidence in self._evidence.values():
                    evidence.record_comparison(Comparison(now, declared=False), now)
            raise
        self._seen.peer_has_none = False
        return answer

    def _facts(self) -> dict[str, str]:
        if not self._own:
            raise RequestRefused(
                Sentence("File replication is not set up on this gateway yet."), Sentence("Try again in a few seconds.")
            )
        return {"key": self._own["key"], "secret": self._own["secret"], "host_key": host_key(self._files)}

    def _on_facts(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        facts = peer_replies.facts(arguments.get("facts"))
        own = self._facts()
        self._seen.peer_has_none = False
        if facts != self._peer_facts:
            self._peer_facts = facts
            self._soon(SET_UP)
        return {"facts": own}

    # -- changes ----------------------------------------------------------------------------------------------

    def _hear(self, hearing: object) -> None:
        """Read the worker's events until it ends or is replaced."""
        while (descriptor := self._worker.fileno()) is not None:
            try:
                select.select([descriptor], [], [])
            except (OSError, ValueError):
                return
            if self._hearing is not hearing:
                return
            for message in self._worker.receive() or ():
                if message.get("event") == "changed":
                    self._seen.changed(message["trees"])
                    self._changes.append(message)
                    self._soon(CHANGES)
                    self._soon(COMPARE)
                else:  # a pass has ended, or somebody else has changed a file on the passive gateway
                    self._passed.set()
                    self._soon(COMPARE)

    def tell_changes(self) -> str:
        """On the active gateway: report changes to the peer."""
        if self._cluster.role() != "active":
            self._changes.clear()
            return "this gateway is not active"
        count = 0
        while self._changes:
            message = self._changes[0]
            arguments = {key: message[key] for key in ("incarnation", "revision", "trees")}
            try:
                self._rpc.ask("files_changed", timeout_s=3.0, **arguments)
            except PeerUnavailable as error:  # the peer notices the gap and makes a full pass
                self._changes.clear()
                return f"not reported: {error.message}"
            if self._changes and self._changes[0] is message:
                self._changes.popleft()
            count += 1
        return f"{count} reported"

    def _on_changed(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        incarnation, revision, trees = peer_replies.changes(arguments)
        mark = self._mark
        self._mark = (incarnation, revision)
        self._seen.changed(trees)
        if self._cluster.role() == "passive" and self._peer_facts:
            missed = mark is None or mark[0] != incarnation or revision > mark[1] + 1
            self._seen.reported(trees.keys() & self._names(), boot_time_s())
            for name in trees.keys() & self._evidence.keys():
                self._evidence[name].record_change(boot_time_s())
            self._pull(trees)
            if missed:
                self._pull({name: None for name in self._names() if name in trees or self._seen.there.get(name)})
        return {}

    def _pull(self, trees: peer_replies.Paths, repair: bool = False) -> None:
        routes = [[route.local, route.remote] for route in self._routes()]
        self._worker.ask("pull", routes=routes, trees=trees, repair=repair)

    def _names(self) -> list[str]:
        return [tree.name for tree in self._files.trees]

    # -- full passes --------------------------------------------------------------------------------------------

    def whole_pass(self) -> str:
        """On the passive gateway: look at everything, and pull what differs."""
        if self._cluster.role() != "passive" or not self._peer_facts or not self._in_force:
            return "nothing to pull"
        try:
            there = self._ask_state()
        except (PeerUnavailable, RequestRefused) as error:
            return f"not now: {error.message}"
        trees = [name for name in self._names() if there.get(name)]
        self._passed.clear()
        self._pull(dict.fromkeys(trees))
        end = boot_time_s() + MAX_WAIT_S
        while (busy := self._look().get("busy")) and boot_time_s() < end:
            self._passed.wait(1.0)
            self._passed.clear()
        self._soon(COMPARE)
        return "under way" if busy else f"{len(trees)} compared"

    def _compare_interval_s(self) -> float:
        now = boot_time_s()
        if self._cluster.role() != "passive" or all(evidence.is_settled for evidence in self._evidence.values()):
            self._settled_at = now
            return COMPARE_INTERVAL_S
        return DOUBT_INTERVAL_S if now - self._settled_at < UNPROVEN_TIMEOUT_S else LASTING_DOUBT_INTERVAL_S

    def compare(self) -> str:
        """See whether both gateways have the same files; on the passive one, pull what differs."""
        if not self._worker.alive() or not self._in_force:
            return "nothing to compare"
        began_at = boot_time_s()
        evidence = self._evidence
        report = self._look()
        if self._cluster.role() != "passive" or not self._peer_facts:
            return "the other gateway compares"
        try:
            there = self._ask_state()
        except (PeerUnavailable, RequestRefused) as error:
            for name in evidence:
                evidence[name].record_doubt(began_at)
            return f"not now: {error.message}"
        equal = {name: self._seen.matches(name) for name in there}
        self._worker.ask("look", 5.0, there=there)  # it learns which files are replicas, or scans for a difference
        self._seen.compared(equal, boot_time_s(), wall_time("seconds"))
        for name in report["trees"] if there else ():
            evidence[name].record_comparison(self._comparison(name, report, began_at), began_at)
        self.update_alarms()
        for name in report["trees"]:
            if there.get(name):
                self._pull_if_due(name, report, evidence[name])
        differing = [name for name, same in equal.items() if not same and there[name] and name in report["trees"]]
        if report.get("busy") or not differing:
            return f"{sum(equal.values())} of {len(self._names())} identical"
        return f"different: {', '.join(differing)}"

    def _comparison(self, name: str, report: dict[str, Any], began_at: float) -> Comparison:
        if name not in self._seen.there:
            return Comparison(began_at, declared=False)
        details = self._seen.details.get(name, peer_replies.Details())
        result = report.get("results", {}).get(name, {})
        fault = ""
        if not report["trees"][name]["digest"]:
            fault = Sentence("Directory %(name)s is missing on the passive gateway.", name=name)
        elif not self._seen.there[name]:
            fault = Sentence("Directory %(name)s is missing on the active gateway.", name=name)
        elif result.get("error"):
            fault = Sentence("Directory %(name)s cannot be copied: %(error)s", name=name, error=result["error"])
        elif result.get("asks"):
            fault = Sentence("Deletions in directory %(name)s await approval.", name=name)
        return Comparison(
            at=min(began_at - details.age_s, report.get("checked_at", {}).get(name, began_at)),
            equal=self._seen.matches(name),
            fault=fault,
            unreadable=details.unreadable,
            pulled_at=report.get("pulled_at", {}).get(name),
            complete=name in report.get("complete", ()),
        )

    def _pull_if_due(self, name: str, report: dict[str, Any], evidence: Evidence) -> None:
        """Begin the pass that a tree needs: to remove a difference, or to show that pulling still works."""
        now = boot_time_s()
        equal = self._seen.is_alike(name)
        last = report.get("results", {}).get(name) or {"asks": 0, "whole": False, "error": "", "at": 0.0}
        if name in report.get("in_full_pass", ()) or (last["asks"] and not equal):
            return
        if not equal and self._seen.may_pull(name, now):
            # A pass by size and time did not remove the difference, so contents are compared.
            looked = last["whole"] and not last["error"] and last["at"] > self._seen.unlike_since(name)
            self._pull({name: None}, repair=looked and report["trees"][name]["digest"] != self._seen.there[name])
        elif evidence.claim_full_pass(now):
            self._pull({name: None})
        elif evidence.needs_probe(now):
            self._pull({name: None if report["trees"][name]["unwritable"] else []})  # a full pass restores modes

    def _ask_state(self) -> dict[str, str]:
        """Return the other gateway's digests.

        :raises RequestRefused: it is not active.
        """
        results = self._seen.shown.get("results", {})
        questions = {name: result["asks"] for name, result in results.items() if result["asks"]}
        answer = self._ask_peer("files_state", questions=questions, **_state(self._seen.shown))
        if answer.get("role") != "active":
            raise RequestRefused(Sentence("The other gateway is not active, so no files are copied from it."))
        there = peer_replies.trees(answer.get("trees"))
        self._seen.details = peer_replies.details(answer.get("details"))
        self._seen.there = there
        return there

    def _on_state(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        theirs = peer_replies.trees(arguments.get("trees"))
        details = peer_replies.details(arguments.get("details"))
        questions = peer_replies.questions(arguments.get("questions"))
        report = self._look(theirs)
        if self._cluster.role() == "active":
            self._seen.there = theirs
            self._seen.details = details
            self._seen.questions = questions
            equal = {name: self._seen.matches(name) for name in theirs}
            self._seen.compared(equal, boot_time_s(), wall_time("seconds"))
        return {"role": self._cluster.role(), **_state(report)}

    def _look(self, there: dict[str, str] | None = None) -> dict[str, Any]:
        found = self._worker.ask("look", 5.0, there=there)
        self._seen.shown = found
        self._record(found)
        return found

    # -- proofs -----------------------------------------------------------------------------------------------

    def proofs(self) -> list[Proof]:
        revision_state = self._cluster.revision_state()
        if self._cluster.role() != "passive" or revision_state is None or not self._cluster.has_peer(revision_state):
            return []
        is_set_up = (self._in_force or {}).get("role") == "passive" and self._worker.alive()
        evidence = self._evidence if is_set_up else self._no_evidence()
        problem = self._problem.message if self._problem else ""
        return [evidence[name].proof(boot_time_s(), problem) for name in self._names()]

    def _no_evidence(self) -> dict[str, Evidence]:
        return {name: Evidence(name) for name in self._names()}

    # -- verbs ------------------------------------------------------------------------------------------------

    def await_delivery(self) -> bool:
        """On the active gateway: wait a moment for the peer to have the latest changes, and return whether it has."""
        deadline = boot_time_s() + DELIVERY_TIMEOUT_S
        while not all(map(self._seen.is_alike, self._names())):
            if boot_time_s() >= deadline:
                return False
            time.sleep(DELIVERY_POLL_INTERVAL_S)
        return True

    def sync_now(self) -> dict[str, Any]:
        """Start a full pass.

        :raises RequestRefused: this gateway is not passive.
        """
        if self._cluster.role() != "passive":
            raise RequestRefused(
                Sentence("Only the passive gateway copies files."), Sentence("Do this on the passive gateway.")
            )
        self._soon(WHOLE)
        return {"begun": True}

    def allow(self, tree: str) -> dict[str, Any]:
        """Approve exactly the deletions that are pending.

        :raises RequestRefused: none wait.
        """
        waiting = (self._look().get("results") or {}).get(tree, {}).get("asks", 0)
        if not waiting:
            raise RequestRefused(
                Sentence("No deletions are pending for %(tree)s on this gateway.", tree=f"{tree!r:.40}"),
                Sentence("Approve deletions on the passive gateway."),
            )
        self._worker.ask("allow", tree=tree, deletions=waiting)
        text = Sentence("Deletions approved in directory %(tree)s: %(waiting)s", waiting=f"{waiting:,}", tree=tree)
        self._cluster.store.record("files_allowed", "info", text)
        self._pull({tree: None})
        return {"allowed": waiting}

    def notice_role(self) -> None:
        self._soon(SET_UP)  # an active gateway must stop pulling files

    def declarations(self) -> list[str]:
        return [Sentence("Directory %(name)s", name=tree.name) for tree in self._files.trees]

    @provides(api.STATUS)
    def status(self) -> dict[str, Any]:
        """Return what the verb ``status`` shows."""
        role = self._cluster.role()
        problem = self._problem
        shown = self._seen.shown
        progress = shown.get("progress")
        if progress:
            progress = {key: progress[key] for key in ("tree", "files", "size", "of_files", "of_size")}
        return {
            "role": role,
            "way": self._way(),
            **problem_status(problem),
            "progress": progress,
            "trees": [tree_state(tree.name, tree.path, role, self._seen, boot_time_s()) for tree in self._files.trees],
        }

    def directories(self) -> list[str]:
        """Return the declared directories that exist, on whose disks this gateway depends."""
        return [tree.path for tree in self._files.trees if Path(tree.path).is_dir()]

    # -- alarms and events ------------------------------------------------------------------------------------

    def update_alarms(self) -> None:
        with self._seen.lock:
            super().update_alarms()

    def alarms(self) -> Iterator[Alarm]:
        problem = self._problem
        revision_state = self._cluster.revision_state()
        if revision_state is None or not self._cluster.has_peer(revision_state):
            return
        if problem is not None:
            yield Alarm(
                "files", "warning", Sentence("Files are not replicated: %(why)s", why=problem.message), problem.remedy
            )
        if self._way() == "ssh" and (wrong := login_problem(self._cluster.config.state_dir, host_key(self._files))):
            yield Alarm(
                "files_login",
                "warning",
                Sentence("The other gateway cannot log in to copy files: %(wrong)s.", wrong=wrong),
                LOGIN_REMEDY,
            )
        proofs = {proof.key: proof for proof in self.proofs()}
        for tree in self._files.trees:
            alarms = list(tree_alarms(tree, self._cluster.role(), self._seen))
            yield from alarms
            yield from self._proof_alarm(tree.name, proofs.get(f"files_{tree.name}"), bool(problem or alarms))

    def _proof_alarm(self, name: str, proof: Proof | None, is_explained: bool) -> Iterator[Alarm]:
        """Yield an alarm for a proof that keeps failing, unless something else tells why."""
        now = boot_time_s()
        progress = self._seen.shown.get("progress")
        if (
            proof is None
            or (proof.holds and now - (proof.observed_at or 0.0) <= proof.max_age_s)
            or is_explained
            or (progress and now - progress["began_at"] > LONG_PASS_S)
            or (self._cluster.heartbeat.snapshot()["peer"] or {}).get("role") != "active"
        ):
            self._proven_at[name] = now
        elif now - self._proven_at.setdefault(name, now) > UNPROVEN_TIMEOUT_S:
            yield Alarm(
                f"files_behind_{name}",
                "warning",
                Sentence("Directory %(name)s is not known to be up to date on the passive gateway.", name=name),
                Sentence("Open the Files page of both gateways. Check the links between them, and the agents' logs."),
            )

    def _record(self, found: dict[str, Any]) -> None:
        """Record one event for each set of archived files."""
        for name, result in (found.get("results") or {}).items():
            if result["aside"] and self._recorded.get(name) != result["aside"]:
                self._recorded[name] = result["aside"]
                text = Sentence(
                    "Files in directory %(name)s that differed from the other gateway's, or existed only "
                    "on this gateway, were archived.",
                    name=name,
                )
                self._cluster.store.record("files_aside", "info", text, [result["aside"]])


def _state(report: dict[str, Any]) -> dict[str, Any]:
    """Return what the peer is told of the worker's report."""
    trees = report.get("trees", {})
    now = boot_time_s()
    details = {
        name: peer_replies.Details(
            modes=summary.get("modes", ""),
            age_s=int(max(0.0, now - report.get("checked_at", {}).get(name, now))),
            unreadable=bool(summary["unreadable_count"]),
            links=tuple(fingerprint for _path, fingerprint in summary.get("links", ())),
        )
        for name, summary in trees.items()
    }
    return {
        "trees": {name: summary["digest"] for name, summary in trees.items()},
        "details": {name: asdict(tree) for name, tree in details.items()},
    }


def has_keys(state_dir: str) -> bool:
    """Return whether this gateway has keys for the copying of files, from a cluster that it is, or was, in."""
    return (Path(state_dir) / "files" / "key").exists()
