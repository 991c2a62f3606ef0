"""Changes to PostgreSQL's settings, files, roles, tables, publications and subscriptions."""

import contextlib
import os
import re
import signal
from pathlib import Path

from flask_hsmx_cluster.replication.postgres.names import (
    APPLY_ROLE,
    PEER_ROLE,
    PUBLICATION,
    PUBLICATION_BULK,
    SUBSCRIPTION,
    SUBSCRIPTION_BULK,
)

from ...harms import HARMLESS, IMPAIRMENT, INVISIBLE_TO_BUYERS, Trait
from ..machine import Machine, fault

_STANDBYS = "synchronous_standby_names"


# Settings


@fault(IMPAIRMENT, role="active", traits=Trait.HOLDS_COPY)
def standby_names_reset(machine: Machine) -> None:
    """A tuning script resets what it does not know."""
    _change_standbys(machine, None)


@fault(INVISIBLE_TO_BUYERS, traits=Trait.HOLDS_COPY)
def standby_names_replaced(machine: Machine) -> None:
    """Somebody prepares a standby for reporting, which is not there yet."""
    _change_standbys(machine, "reporting")


@fault(IMPAIRMENT, traits=Trait.HOLDS_COPY)
def all_settings_reset(machine: Machine) -> None:
    """The undo restores the file, because PostgreSQL would not start without it."""
    path = machine.postgres.data / "postgresql.auto.conf"
    lines = [line for line in path.read_text().splitlines(keepends=True) if not line.startswith(_STANDBYS)]
    _change_standbys(machine, None)
    machine.sql("ALTER SYSTEM RESET ALL")
    machine.reload_postgres()
    machine.on_undo(machine.reload_postgres)
    machine.on_undo(lambda: path.write_text("".join(lines) + path.read_text()))


@fault(IMPAIRMENT, traits=Trait.HOLDS_COPY)
def server_commits_asynchronously(machine: Machine) -> None:
    machine.alter_system("synchronous_commit", "off")


@fault(IMPAIRMENT, traits=Trait.HOLDS_COPY)
def role_commits_locally(machine: Machine) -> None:
    machine.sql("ALTER ROLE hsmx SET synchronous_commit = local", undo="ALTER ROLE hsmx RESET synchronous_commit")


@fault(INVISIBLE_TO_BUYERS)
def database_read_only(machine: Machine) -> None:
    """A maintenance script does not come to its last line."""
    setting = "default_transaction_read_only"
    machine.sql(f"ALTER DATABASE hsmx SET {setting} = on", undo=f"ALTER DATABASE hsmx RESET {setting}")


@fault(IMPAIRMENT, traits=Trait.HOLDS_COPY)
def tls_off(machine: Machine) -> None:
    machine.alter_system("ssl", "off")
    _end_streams(machine)


@fault(INVISIBLE_TO_BUYERS)
def typo_in_configuration(machine: Machine) -> None:
    """PostgreSQL runs on, but applies nothing at a reload."""
    machine.edit_configuration("postgresql.conf", lambda text: f"{text}log_min_duraton_statement = 500\n")


@fault(IMPAIRMENT, traits=Trait.HOLDS_COPY)
def hba_from_template(machine: Machine) -> None:
    """Configuration management writes its own pg_hba.conf, without the cluster's block."""
    block = re.compile(r"# hsmx_cluster: begin.*# hsmx_cluster: end\.\n", re.DOTALL)
    machine.edit_configuration("pg_hba.conf", lambda text: block.sub("", text))
    _end_streams(machine)


@fault(INVISIBLE_TO_BUYERS)
def checkpoint_stalls(machine: Machine) -> None:
    """A backup saturates the disk. The checkpointer reads no settings while it flushes."""
    ((pid,),) = machine.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
    os.kill(pid, signal.SIGSTOP)
    machine.on_undo(_resume, machine, pid)


@fault(HARMLESS)
def server_tuned(machine: Machine) -> None:
    machine.alter_system("work_mem", "16MB")
    machine.sql("ALTER DATABASE hsmx SET random_page_cost = 1.1", undo="ALTER DATABASE hsmx RESET random_page_cost")


@fault(HARMLESS)
def configuration_extended(machine: Machine) -> None:
    machine.edit_configuration("postgresql.conf", lambda text: f"{text}log_min_duration_statement = 5000\n")
    machine.edit_configuration("pg_hba.conf", lambda text: f"{text}host hsmx reports 192.0.2.7/32 scram-sha-256\n")


# Roles


@fault(IMPAIRMENT, traits=Trait.HOLDS_COPY)
def peer_login_revoked(machine: Machine) -> None:
    """An audit locks the accounts that nobody knows."""
    machine.sql(f"ALTER ROLE {PEER_ROLE} NOLOGIN", undo=f"ALTER ROLE {PEER_ROLE} LOGIN")
    _end_streams(machine)


@fault(IMPAIRMENT, role="passive")
def bulk_rights_revoked(machine: Machine) -> None:
    rights = "SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON metering"
    machine.sql(f"REVOKE {rights} FROM {APPLY_ROLE}", undo=f"GRANT {rights} TO {APPLY_ROLE}")


@fault(HARMLESS)
def reporting_role_added(machine: Machine) -> None:
    machine.sql("CREATE ROLE reports LOGIN", undo="DROP OWNED BY reports; DROP ROLE reports")
    machine.sql("GRANT SELECT ON sale, metering TO reports; ALTER ROLE reports SET statement_timeout = '5s'")


# Locks and tables


@fault(IMPAIRMENT, role="passive", traits=Trait.HOLDS_COPY)
def main_table_locked(machine: Machine) -> None:
    machine.leave_transaction_open("LOCK sale IN SHARE MODE")


@fault(IMPAIRMENT, role="passive")
def bulk_index_not_committed(machine: Machine) -> None:
    machine.leave_transaction_open("CREATE INDEX ON metering (paid)")


@fault(IMPAIRMENT, role="passive")
def bulk_constraint_added(machine: Machine) -> None:
    machine.sql(
        "ALTER TABLE metering ADD CONSTRAINT is_paid CHECK (paid) NOT VALID",
        undo="ALTER TABLE metering DROP CONSTRAINT is_paid",
    )


@fault(IMPAIRMENT, role="active", alone=True)
def bulk_column_added(machine: Machine) -> None:
    """A migration runs in the wrong order. It is put right by migrating the other gateway too."""
    column = f"octets_{Path(machine.page).stem}"
    migration = f"ALTER TABLE metering ADD COLUMN {column} bigint"
    machine.sql(migration)
    machine.on_undo(machine.peer().sql, migration)


@fault(HARMLESS)
def dump_in_progress(machine: Machine) -> None:
    """It holds a snapshot and read locks, as pg_dump does."""
    machine.leave_transaction_open(
        "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY; SELECT FROM sale; SELECT FROM metering"
    )


@fault(HARMLESS)
def tables_maintained(machine: Machine) -> None:
    machine.sql("CREATE INDEX sale_paid ON sale (paid)", undo="DROP INDEX sale_paid")
    machine.sql("VACUUM ANALYZE sale, metering")
    machine.sql("CHECKPOINT")


# Publications and subscriptions


@fault(IMPAIRMENT, role="passive", traits=Trait.HOLDS_COPY)
def main_subscription_disabled(machine: Machine) -> None:
    _disable_subscription(machine, SUBSCRIPTION)


@fault(IMPAIRMENT, role="passive")
def bulk_subscription_disabled(machine: Machine) -> None:
    _disable_subscription(machine, SUBSCRIPTION_BULK)


@fault(IMPAIRMENT, role="active", traits=Trait.HOLDS_COPY)
def main_table_unpublished(machine: Machine) -> None:
    _unpublish(machine, PUBLICATION, "sale")


@fault(IMPAIRMENT, role="active")
def bulk_table_unpublished(machine: Machine) -> None:
    _unpublish(machine, PUBLICATION_BULK, "metering")


@fault(IMPAIRMENT, role="active", traits=Trait.HOLDS_COPY)
def only_inserts_published(machine: Machine) -> None:
    """A command for the reporting system's publication hits the cluster's."""
    alter = f"ALTER PUBLICATION {PUBLICATION} SET"
    machine.sql(f"{alter} (publish = 'insert')", undo=f"{alter} (publish = 'insert, update, delete, truncate')")


@fault(INVISIBLE_TO_BUYERS)
def all_tables_published(machine: Machine) -> None:
    """Debezium and its like do this by default."""
    machine.sql("CREATE PUBLICATION reporting FOR ALL TABLES", undo="DROP PUBLICATION reporting")


@fault(HARMLESS)
def one_table_published(machine: Machine) -> None:
    machine.sql("CREATE PUBLICATION reporting FOR TABLE sale", undo="DROP PUBLICATION reporting")


def _change_standbys(machine: Machine, names: str | None) -> None:
    before = machine.read_settings().get(_STANDBYS)

    def restore() -> None:
        if machine.read_settings().get(_STANDBYS) == names:
            machine.write_setting(_STANDBYS, before if machine.kept_role else "")

    machine.write_setting(_STANDBYS, names)
    machine.on_undo(restore)


def _end_streams(machine: Machine) -> None:
    """Let the other gateway connect again, as it must some day. Open sessions would outlive the change."""
    machine.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")


def _resume(machine: Machine, pid: int) -> None:
    if pid in machine.gateway.namespace.pids():
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def _disable_subscription(machine: Machine, name: str) -> None:
    def enable() -> None:
        if machine.kept_role:
            machine.sql(f"ALTER SUBSCRIPTION {name} ENABLE")

    machine.sql(f"ALTER SUBSCRIPTION {name} DISABLE")
    machine.on_undo(enable)


def _unpublish(machine: Machine, publication: str, table: str) -> None:
    alter = f"ALTER PUBLICATION {publication}"
    machine.sql(f"{alter} DROP TABLE {table}", undo=f"{alter} ADD TABLE {table}")
