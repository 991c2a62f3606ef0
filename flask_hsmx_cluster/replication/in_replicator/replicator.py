"""Wires up the replicator, the child process that operates this gateway's PostgreSQL for the agent.

:mod:`.worker` runs the process, and routes the agent's requests to the parts that are built here.
"""

from ..checks.audit import ServerAudit
from ..checks.checks import CheckTask
from ..databases import Databases
from ..definitions.reader import DefinitionReader
from ..failover.follower_monitor import FollowerMonitor
from ..migration.migrator import Migrator
from ..postgres.connections import FAST_KEEPALIVES
from ..postgres.names import FOLLOWING, REVERSAL
from .follower import Follower
from .handover import Handover
from .housekeeping import Housekeeping
from .installer import Installer
from .inventory import TableInventory
from .monitor import Monitor
from .positions import Positions
from .reversal import Reversal
from .role import DatabaseRole


class Replicator:
    """Builds the parts in the order of their dependencies. A part that needs a later one gets a callback.

    :ivar handlers: the parts that handle the agent's requests.
    """

    def __init__(self) -> None:
        databases = self.databases = Databases()
        audit = self.audit = ServerAudit(
            databases.open,
            lambda: databases.open_peer("hsmx_cluster audit", replication="database"),
            databases.continuity,
        )
        checking = self.checking = CheckTask(lambda: databases.open(FOLLOWING))
        migrator = Migrator(
            databases,
            confirm_writes=lambda request: self.handover.confirm_writes(request),
            share_present_tables=lambda force: self.installer.share_present_tables(force),
            stop_following=lambda connection: self.follower.stop_tasks(connection),
        )
        reversal = Reversal(
            lambda: databases.open(REVERSAL),
            lambda: databases.open_peer("hsmx_cluster follow", **FAST_KEEPALIVES),
            on_reversed=lambda took_s: self.follower.task.record_reversal(took_s),
        )
        role = self.role = DatabaseRole(databases, migrator, reversal)
        self.follower: Follower = Follower(
            databases, role, migrator, reversal, audit, checking, follows=lambda: self.monitor.get_report()["follows"]
        )
        self.positions = Positions(databases, role, self.follower.task, migrator, reversal)
        self.handover: Handover = Handover(databases, role, self.follower, self.positions, migrator, reversal)
        self.housekeeping = Housekeeping(databases, role, self.follower, reversal)
        self.installer: Installer = Installer(databases, role, self.follower, migrator, reversal, audit)
        self.monitor: Monitor = Monitor(databases, role, self.follower, self.installer, migrator, audit, checking)
        self.follower_monitor = FollowerMonitor(
            databases.connection, lambda: databases.setup, role.commits.notice_name, databases.continuity.note_received
        )
        self.handlers = (
            role,
            self.follower,
            self.positions,
            self.handover,
            self.housekeeping,
            self.installer,
            self.monitor,
            migrator,
            TableInventory(databases),
            DefinitionReader(databases),
        )

    def close(self) -> None:
        """Close this thread's connection and the promotion connection."""
        self.databases.connection().close()
        self.role.close_promotion_connection()
