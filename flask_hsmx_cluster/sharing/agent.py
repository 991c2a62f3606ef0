"""Adds the record of what is shared to the agent, and puts it between the host's declarations and replication."""

from ..core.node.agent import Agent
from ..files.manager import FilesManager
from ..replication.in_agent.manager import ReplicationManager
from ..replication.in_agent.process import ReplicatorProcess
from .ledger import Ledger
from .manager import SharingManager
from .measuring import Measurer
from .undecided import UndecidedTables
from .waiting import WaitingTables


def register(agent: Agent) -> None:
    replication, worker = agent.find(ReplicationManager), agent.find(ReplicatorProcess)
    ledger = agent.add(Ledger(agent, replication, worker, agent.find(FilesManager)))
    measurer = agent.add(Measurer(agent, worker))
    waiting = agent.add(WaitingTables(agent, worker, ledger.is_matched))
    sharing = agent.add(
        SharingManager(agent, ledger, measurer, waiting, agent.failover.fail_over, agent.newest_data.may_follow)
    )
    if replication:
        replication.pair_scope.prepare = ledger.prepare_scope
        replication.pair_scope.notice_tables = sharing.notice_tables
    agent.add(UndecidedTables(agent, ledger, measurer, sharing))
