"""The agents' record of what is shared, on two real replicators. The test takes the place of their jobs."""

import json
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock, patch

from flask_hsmx_cluster.core.node.api import FailOver
from flask_hsmx_cluster.core.rpc.dispatch import Dispatcher
from flask_hsmx_cluster.core.rpc.request import PeerRequest
from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.config import CREDENTIALS, Credentials
from flask_hsmx_cluster.replication.scope.pair_scope import PairScope
from flask_hsmx_cluster.replication.scope.scope import Scope
from flask_hsmx_cluster.sharing import api
from flask_hsmx_cluster.sharing.ledger import Ledger
from flask_hsmx_cluster.sharing.manager import SharingManager
from flask_hsmx_cluster.sharing.measuring import Measurer
from flask_hsmx_cluster.sharing.undecided import UndecidedTables
from flask_hsmx_cluster.sharing.waiting import WaitingTables
from tests.support.waiting import wait_until

from .migrating_pair import Gateway, MigratingPair


class Agent:
    """One gateway's agent. Its state directory outlasts :meth:`restart`."""

    def __init__(self, pair: SharingPair, gateway: Gateway, state_dir: Path) -> None:
        self.pair = pair
        self.gateway = gateway
        self.sql = gateway.sql
        self.state_dir = state_dir
        self.declared = gateway.scope
        self.is_paired = False
        self.may_follow = True
        self.events: list[tuple[str, str]] = []
        state_dir.mkdir()
        Credentials(gateway.server.dsn, "").save(state_dir / CREDENTIALS)

    @property
    def other(self) -> Agent:
        return self.pair.b if self is self.pair.a else self.pair.a

    def restart(self, declared: Scope | None = None) -> None:
        """Start a new agent, perhaps with another firmware's declarations."""
        self.declared = declared or self.declared
        core = self._build_core()
        self.pair_scope = PairScope(self.declared)
        replication = Mock(
            pair_scope=self.pair_scope, set_up=self.set_up, get_peer_scope=lambda: self.other.declared.digests()
        )
        self.ledger = Ledger(core, replication, self.gateway, None)
        measurer = Measurer(core, self.gateway)
        self.waiting = WaitingTables(core, self.gateway, self.ledger.is_matched)
        self.sharing = SharingManager(
            core, self.ledger, measurer, self.waiting, self.pair.fail_over, lambda: self.may_follow
        )
        self.undecided = UndecidedTables(core, self.ledger, measurer, self.sharing)
        core.managers += [self.sharing, self.undecided]
        self.handlers = Dispatcher(PeerRequest, self.sharing, measurer, self.waiting)
        self.set_up()

    def set_up(self) -> None:
        self.ledger.prepare_scope()
        if self.pair_scope.current != self.gateway.scope:
            self.gateway.install(self.pair_scope.current)

    def _build_core(self) -> Mock:
        gateway, other = self.gateway, self.gateway.other
        peer = Mock(node_id=other.name * 32)
        peer.name = other.name
        core = Mock(managers=[], config=Mock(node_name=gateway.name, state_dir=str(self.state_dir), files=""))
        core.cluster = Mock(node_id=gateway.name * 32, role=gateway.role, peer=lambda: peer if self.is_paired else None)
        core.store.revision_state().applied.settings.peer_of = lambda _id: core.cluster.peer()
        core.store.record = lambda kind, _severity, text, *_: self.events.append((kind, text))
        core.heartbeat.peer_revision = lambda: 1
        core.heartbeat.snapshot = lambda: {"peer": {"role": other.role()}}
        core.rpc.send = self._send
        return core

    def _send(self, request: PeerRequest[Any]) -> Any:
        handlers = self.other.handlers
        reply = handlers.dispatch(handlers.read(request.wire_name, json.loads(json.dumps(request.to_json()))))
        return request.read_reply(json.loads(json.dumps(write(reply) or {})))

    def list_alarms(self) -> dict[str, str]:
        return {
            alarm.key: alarm.text for part in (self.sharing, self.undecided, self.waiting) for alarm in part.alarms()
        }

    def list_at_stake(self, declared: Scope) -> str:
        return api.describe(
            self.sharing.list_data_at_stake(api.ListDataAtStake(scope=declared.to_json(), files=""))["data"]
        )


class SharingPair:
    """Gateway ``a`` is active at first.

    :param keeps_record: False for a pair that has no record yet. Its agents start with :meth:`Agent.restart`.
    """

    def __init__(self, gateways: MigratingPair, directory: Path, keeps_record: bool = True) -> None:
        self.gateways = gateways
        self.a = Agent(self, gateways.a, directory / "state-a")
        self.b = Agent(self, gateways.b, directory / "state-b")
        for agent in (self.a, self.b):
            if keeps_record:
                agent.restart()
            agent.is_paired = True
        if keeps_record:
            self.settle()

    @property
    def active(self) -> Agent:
        return self.a if self.gateways.active is self.a.gateway else self.b

    def install(self, declared: Scope) -> None:
        """Restart both agents where they stand, the passive one first."""
        for agent in (self.active.other, self.active):
            agent.restart(declared)
        self.settle()

    def settle(self) -> None:
        """Run the jobs until all that is shared has been copied."""
        for agent in (self.active.other, self.active) * 2:
            agent.undecided.watch()
            agent.sharing.settle()
            agent.set_up()
        assert self.gateways.settle() == ""

    def fail_over(self, _request: FailOver | None = None) -> None:
        """Fail over as an operator does."""
        self.active.waiting.check_operator_action("failover")
        self.active.sharing.check_operator_action("failover")
        self.active.undecided.check_operator_action("failover")
        self.active.sharing.require_replicated_data()
        self.move_role()

    def answer(self, gateway: str = "") -> None:
        """Say whose data counts. While that waits for the copy, the replication's jobs run."""

        def require_replicated_data() -> None:
            try:
                self.active.gateway.migrations.require_replicated_data()
            except RequestRefused:
                self.gateways.settle()
                raise

        with ExitStack() as stack:
            for agent in (self.a, self.b):
                stack.enter_context(patch.object(agent.undecided, "require_replicated_data", require_replicated_data))
            self.a.sharing.choose_data(api.ChooseData(gateway=gateway))
            wait_until(lambda: self.active.sharing.settle() and not self.active.sharing.is_copying())

    def move_role(self) -> None:
        """Move the role as a shutdown does, which asks nobody."""
        self.gateways.fail_over()
        assert self.gateways.follow() == ""
        for agent in (self.a, self.b):
            agent.waiting.on_role_change()
            agent.sharing.on_role_change()
