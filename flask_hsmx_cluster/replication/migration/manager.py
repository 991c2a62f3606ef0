"""The agent's part of a migration by the command: it passes each step to both gateways' replicators."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from ...agent.cluster import Cluster
from ...agent.manager import Manager
from ...agent.workers import ReplicatorProcess
from ...core.rpc.dispatch import handles
from ...errors import ClusterError, RequestRefused
from ...peer.rpc import NOT_UNDERSTOOD, PeerRPC
from ...sentence import Sentence
from ...values import Json
from .. import peer_replies
from . import api

#: Timeouts of requests to the other gateway, s. A pause waits for open transactions and for replication.
PAUSE_TIMEOUT_S: Final = 20.0
ASK_TIMEOUT_S: Final = 4.0
#: The replicator may quarantine rows before a migration, and publishes every table after it, s.
WORKER_TIMEOUT_S: Final = 60.0


class Migrations(Manager):
    """Keeps no state, so the agent may restart during a migration."""

    def __init__(self, cluster: Cluster, rpc: PeerRPC, worker: ReplicatorProcess) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._worker = worker
        rpc.handle("migration_pause", lambda _sender, _arguments: worker.ask("migration_pause"))
        rpc.handle("migration_renew_pause", lambda _sender, _arguments: worker.ask("migration_renew_pause"))
        rpc.handle("migration_resume", self._on_resume)
        rpc.handle("migration_obstacles", self._on_obstacles)

    @handles(api.RunMigrationStep)
    def run_step(self, request: api.RunMigrationStep) -> Json:
        return self.step(request.step, request.ticket, request.in_place)

    def step(self, step: str, ticket: str, in_place: bool) -> Json:
        """Carry out a step of the command."""
        if step == "begin":
            return self._begin(ticket, in_place)
        reply = self._worker.ask(f"migration_{step}", WORKER_TIMEOUT_S, ticket=ticket)
        leads = reply["mode"] == "lead" and self._cluster.role() != "active"
        if step == "renew" and leads:
            self._rpc.ask("migration_renew_pause", ASK_TIMEOUT_S)
        if step == "end":
            self._record_end(reply)
            if leads:
                self._resume_peer(cut_off=reply["changed"])
            self._worker.ask("check", passive=self._cluster.role() == "passive")
        return {**reply, "active": self._cluster.role() == "active"}

    def _begin(self, ticket: str, in_place: bool) -> Json:
        revision_state = self._cluster.revision_state()
        if revision_state is None or not self._worker.shared:
            return {"mode": ""}
        if not self._cluster.has_peer(revision_state) or (in_place and self._cluster.role() == "active"):
            plan: Json = {"mode": "in_place"}
        elif self._cluster.role() == "active":
            raise RequestRefused(
                Sentence("This gateway is active. The passive gateway is migrated first."),
                Sentence("Run the command there, or fail over. If that gateway cannot take over, add --in-place."),
            )
        else:
            plan = self._worker.ask("migration_plan", follows=self._worker.ask("look")["follows"])
        if plan["mode"] == "lead":
            self._lead(ticket)
        else:
            fork = self._active_fork() if plan["mode"] == "follow" else None
            self._worker.ask("migration_begin", WORKER_TIMEOUT_S, ticket=ticket, mode=plan["mode"], fork=fork)
        self._cluster.store.record("migration", "info", Sentence("A migration of the database has begun"))
        return plan

    def _lead(self, ticket: str) -> None:
        self._rpc.ask("migration_pause", PAUSE_TIMEOUT_S, repeatable=False)
        try:
            self._worker.ask("migration_begin", ticket=ticket, mode="lead")
        except ClusterError:
            self._resume_peer(cut_off=False)
            raise

    def _active_fork(self) -> Json:
        fork = peer_replies.fork(self._rpc.ask("data_fork", ASK_TIMEOUT_S))
        if fork["role"] != "active":
            raise RequestRefused(Sentence("Neither gateway is active."), Sentence("Try again in a moment."))
        return fork

    def _resume_peer(self, cut_off: bool) -> None:
        with suppress(ClusterError):  # its pause expires
            self._rpc.ask("migration_resume", ASK_TIMEOUT_S, cut_off=cut_off)

    def _record_end(self, outcome: Json) -> None:
        text = (
            Sentence("A migration has changed the database. Its revision is %(revision)s", revision=outcome["revision"])
            if outcome["changed"]
            else Sentence("A migration has ended without changing the database")
        )
        self._cluster.store.record("migration", "info", text)

    def prepare_handover(self) -> None:
        """On the active gateway, before a planned failover: have the other one check for rows of migrations by hand.

        :raises RequestRefused: it lacks some.
        """
        if not self._worker.shared:
            return
        try:
            self._worker.ask("migration_share_new_tables", ASK_TIMEOUT_S)
        except ClusterError:  # a failover away from a failed database needs nothing of it
            return
        try:
            self._rpc.ask("migration_obstacles", ASK_TIMEOUT_S)
        except RequestRefused as error:
            if error.message != NOT_UNDERSTOOD:
                raise

    def _on_resume(self, _sender: str, arguments: Json) -> Json:
        return self._worker.ask("migration_resume", cut_off=arguments.get("cut_off") is not False)

    def _on_obstacles(self, _sender: str, _arguments: Json) -> Json:
        try:
            return self._worker.ask("migration_obstacles")
        except RequestRefused:
            self._worker.ask("check", passive=True)  # it starts the copy of new tables
            raise
