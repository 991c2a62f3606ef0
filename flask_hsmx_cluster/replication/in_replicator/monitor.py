"""Runs the checks of this gateway's database, and reports its state to the agent.

This runs in the replicator process. The agent asks for the report every second, and derives status and alarms from it.
"""

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.rpc.dispatch import handles
from ...core.values import write
from .. import worker_api
from ..api import Comparison, DatabaseReport
from ..checks.audit import ServerAudit
from ..checks.checks import CheckTask
from ..checks.stream_monitor import StreamMonitor
from ..databases import Databases
from ..failover.condition import FINDINGS
from ..migration.migrator import Migrator
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..prepare.requirements import check_server_listens_on_links
from ..storage import quarantine_store
from ..streams import subscriptions
from ..verify.verify_task import ComparisonTask
from .follower import Follower
from .installer import Installer
from .role import DatabaseRole

#: Seconds between two readings of the database's size, which looks at each of its files. It is only displayed.
SIZE_INTERVAL_S = 30.0


class Monitor:
    """Starts the background checks, and polls the other parts for the report."""

    def __init__(
        self,
        databases: Databases,
        role: DatabaseRole,
        follower: Follower,
        installer: Installer,
        migrator: Migrator,
        audit: ServerAudit,
        checking: CheckTask,
    ) -> None:
        self._databases = databases
        self._role = role
        self._follower = follower
        self._installer = installer
        self._migrator = migrator
        self._audit = audit
        self._checking = checking
        self._comparison = ComparisonTask()
        self._size_bytes = 0
        self._size_due_at = 0.0
        self.outgoing = StreamMonitor()

    @handles(worker_api.StartChecks)
    def start_checks(self, request: worker_api.StartChecks) -> worker_api.CheckRunNumber:
        if self._migrator.running:
            return {"number": self._checking.state()["number"]}
        peer_dsn = self._databases.peer_dsn if request.passive else ""
        return {"number": self._checking.begin(self._databases.setup, self._installer.declared, peer_dsn)}

    @handles(worker_api.StartComparison)
    def start_comparison(self, request: worker_api.StartComparison) -> Comparison:
        setup = self._databases.setup
        self._databases.require_peer()
        if self._migrator.running and request.mode == "scheduled":
            return self._comparison.state()
        self._migrator.require_no_running_migration()
        return self._comparison.begin(
            self._databases.open_peer, self._databases.open, setup.scope, setup.node_id, request.mode
        )

    @handles(worker_api.GetCondition)
    def get_database_condition(self) -> worker_api.DatabaseConditionReply:
        return {"condition": self._databases.continuity.condition}

    @handles(worker_api.GetReport)
    def get_report(self) -> DatabaseReport:
        """Poll each part, and return what they have found.

        The agent asks regularly in either role, so the parts also act when they are polled: an abandoned migration
        expires, views are refreshed, and a slot that would fill the disk is dropped.
        """
        connection = self._databases.connection()
        with translate_errors(Sentence("The state of the database cannot be read")):
            [(writable, standby_name, version, directory, reloaded_at, retry_ms)] = connection.execute(
                b"SELECT hsmx_cluster.writable(), current_setting('synchronous_standby_names'), "
                b"current_setting('server_version'), current_setting('data_directory'), pg_conf_load_time()::text, "
                b"(1000 * date_part('epoch', current_setting('wal_retrieve_retry_interval')::interval))::int"
            )
            size_bytes = self._read_size(connection)
        self._follower.stalls.pace_workers(connection, retry_ms, boot_time_s())
        self._role.commits.notice_name(standby_name)
        if not self._role.is_peer_starting():
            self._audit.audit_if_config_reloaded(reloaded_at)
        self._migrator.expire(active=writable)
        # The state is read first, or a copy or rejoin that ends meanwhile would be restarted.
        following = self._follower.task.state()
        streams = subscriptions.read_subscription_states(connection)
        follows = self._follower.is_following(connection, streams)
        checked = self._checking.state()
        if self._migrator.running:
            checked["findings"] = []
        else:
            self._installer.tables.poll(connection, self._installer.declared, self._databases.setup.scope)
            checked["renew"] = self._installer.tables.needs_repair or self._migrator.awaits_setup
            if writable or (follows and not following["under_way"]):
                self._migrator.views.poll(connection)
        listening = check_server_listens_on_links(connection, self._databases.setup.listen)
        condition = self._databases.continuity.poll(connection)
        unproven = [FINDINGS[condition]] if condition in FINDINGS else self._role.findings
        outgoing = self.outgoing.poll(connection, self._databases.setup, writable, self._installer.tables.digest)
        dropped = self._installer.slot_guard.poll(connection, all(each["has_slot"] for each in outgoing["deliveries"]))
        findings = (
            *unproven,
            *listening,
            *self._audit.findings(),
            *self._role.commits.findings(),
            *self._migrator.views.findings(),
            *self._follower.partitions.findings,
            *dropped,
        )
        urgent = [finding.as_dict() for finding in findings]
        return {
            "writable": writable,
            "synchronous_standby": standby_name,
            "version": version,
            "size_bytes": size_bytes,
            "directory": directory,
            "condition": condition,
            "commit": self._role.commits.observation(),
            "audit": self._audit.result,
            "streams": write(streams),
            "follows": follows,
            "stall": self._follower.stalls.stall,
            "following": following,
            "outgoing": outgoing,
            "names_digest": self._installer.tables.names_digest,
            "quarantined": quarantine_store.count_waiting_changes(connection),
            "kept_last": quarantine_store.read_newest_id(connection),
            "verify": self._comparison.state(),
            "checks": {**checked, "findings": [*checked["findings"], *urgent]},
        }

    def _read_size(self, connection: Connection) -> int:
        if (now := boot_time_s()) >= self._size_due_at:
            self._size_bytes = fetch_first_value(connection, "SELECT pg_database_size(current_database())")
            self._size_due_at = now + SIZE_INTERVAL_S
        return self._size_bytes
