"""Finds configuration drift on a prepared PostgreSQL server, for the periodic audit (:mod:`..checks.audit`).

The settings that the cluster requires are restored. Harmful settings of the host are only reported.
"""

import shlex
from collections.abc import Iterator, Sequence
from typing import Final

from ...core.i18n.sentence import Sentence
from ...errors import Finding
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.names import PUBLICATIONS
from ..postgres.server_files import file_exists, resolve_server_file_path
from ..postgres.server_shell import run_test_on_server
from . import server_certificate
from .access import find_hba_error, parse_addresses
from .prepare import change_settings, reload_config_until_settings_apply
from .requirements import (
    PREPARE_REMEDY,
    SETTINGS,
    Setting,
    build_listen_addresses_setting,
    classify_setting,
    list_required_settings,
    read_settings,
)

#: The audit never raises this WAL limit again, because a lower limit protects the host's disk.
_WAL_LIMIT: Final = "max_slot_wal_keep_size"
# Selects the errors in the configuration files, except for valid values that only wait for a restart.
_FILE_ERRORS: Final = b"""SELECT coalesce(sourcefile, current_setting('config_file')), coalesce(sourceline, 0),
    name, error
FROM pg_file_settings WHERE error NOT LIKE '%cannot be changed without restarting%' ORDER BY seqno"""
_PENDING_RESTART: Final = "SELECT pending_restart FROM pg_settings WHERE lower(name) = lower(%s)"
_DEFAULTS: Final = b"SELECT name, boot_val FROM pg_settings WHERE name = ANY(%s) AND source <> 'command line'"
# Selects settings that hinder writers of shared tables. A role's value overrides the database's and the server's.
_HINDERING_DEFAULTS: Final = b"""
WITH harmful (name, pattern) AS (
    VALUES ('default_transaction_read_only', '^(on|t|y|1)'), ('session_replication_role', '^replica')),
given AS (
    SELECT setrole AS role, (setrole <> 0)::int * 2 + (setdatabase <> 0)::int AS rank, 0 AS seqno,
        split_part(entry, '=', 1) AS name, split_part(entry, '=', 2) AS setting
    FROM pg_db_role_setting, unnest(setconfig) AS entry
    WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    UNION ALL SELECT 0::oid, -1, seqno, lower(name), setting FROM pg_file_settings),
effective AS (
    SELECT DISTINCT ON (r.oid, name) r.oid, rolname, rolsuper, name, setting, pattern
    FROM given JOIN harmful USING (name) JOIN pg_roles r ON role IN (0, r.oid)
    WHERE rolcanlogin AND NOT starts_with(rolname, 'hsmx_cluster_') ORDER BY r.oid, name, rank DESC, seqno DESC)
SELECT rolname, name, setting, bool_or(relowner = e.oid OR rolname = %(host)s)
FROM effective e, pg_publication p JOIN pg_publication_rel ON prpubid = p.oid JOIN pg_class c ON c.oid = prrelid
WHERE setting ~* pattern AND pubname = ANY(%(publications)s) AND relnamespace <> 'hsmx_cluster'::regnamespace
    AND (relowner = e.oid OR rolname = %(host)s
         OR NOT rolsuper AND has_table_privilege(e.oid, c.oid, 'INSERT, UPDATE, DELETE'))
GROUP BY 1, 2, 3 ORDER BY 1, 2"""
_CLOSED: Final = "SELECT NOT datallowconn OR datconnlimit = 0 FROM pg_database WHERE datname = current_database()"


def check_config_files(connection: Connection) -> Iterator[Finding]:
    """Yield a finding for each error in the configuration files. Such an error can make a reload or a restart fail."""
    for path, line, name, error in connection.execute(_FILE_ERRORS).fetchall():
        if not (name and fetch_first_value(connection, _PENDING_RESTART, name)):
            yield _file_error_finding(path, Sentence("line %(number)s: %(error)s", number=line, error=error))


def check_hba_file(connection: Connection) -> Iterator[Finding]:
    """Yield an error in ``pg_hba.conf``."""
    if error := find_hba_error(connection):
        yield _file_error_finding(fetch_first_value(connection, "SHOW hba_file"), error)


def _file_error_finding(path: str, error: str) -> Finding:
    return Finding(
        "database_configuration",
        Sentence(
            "PostgreSQL cannot load %(path)s, and would not start again (%(error)s).",
            path=path,
            error=error,
        ),
        Sentence("Correct the file. Then run as the user postgres: SELECT pg_reload_conf()"),
    )


def check_alter_system_is_allowed(connection: Connection) -> Iterator[Finding]:
    """Yield a finding if ``ALTER SYSTEM`` would be refused.

    The command is not actually run, because it writes to disk.
    """
    if fetch_first_value(connection, "SELECT current_setting('allow_alter_system', true)") == "off":
        yield Finding(
            "database_configuration",
            Sentence("allow_alter_system is off, so the cluster cannot change the commit mode."),
            Sentence("Remove that line from postgresql.conf. Then run as the user postgres: SELECT pg_reload_conf()"),
        )
    path = resolve_server_file_path(connection, "postgresql.auto.conf")
    test = shlex.join(["sh", "-c", 'test -w "${1%/*}" && { test -w "$1" || test ! -e "$1"; }', "sh", path])
    if not run_test_on_server(connection, test):
        yield Finding(
            "database_configuration",
            Sentence("PostgreSQL cannot write %(path)s, so the cluster cannot change the commit mode.", path=path),
            Sentence("Make the file and its directory writable for the user postgres."),
        )


def check_settings_that_hinder_writes(connection: Connection, host_role: str) -> Iterator[Finding]:
    """Yield findings for host settings that would block its writes or bypass the write fence.

    Only the host's own roles block a failover: ``host_role`` and the owners of shared tables.
    """
    parameters = {"host": host_role, "publications": list(PUBLICATIONS)}
    for role, name, value, is_host in connection.execute(_HINDERING_DEFAULTS, parameters, prepare=True).fetchall():
        if name == "default_transaction_read_only" and not is_host:
            continue  # a reporting role is read-only on purpose
        yield Finding(
            "database_session_default",
            Sentence(
                "The role %(role)s has the setting %(name)s = %(value)s, so it cannot write shared data safely.",
                role=role,
                name=name,
                value=value,
            ),
            Sentence(
                "Reset it where it was set: ALTER ROLE, ALTER DATABASE, ALTER SYSTEM or postgresql.conf. "
                "The cluster itself protects shared data on the passive gateway."
            ),
            blocking=is_host,
        )
    if fetch_first_value(connection, _CLOSED):
        yield Finding(
            "database_session_default",
            Sentence("The database accepts no new sessions."),
            Sentence("Reset ALLOW_CONNECTIONS and CONNECTION LIMIT with ALTER DATABASE."),
        )


def check_certificate_files(connection: Connection) -> Iterator[Finding]:
    """Yield a finding if the server's certificate or key is gone. The running server still has both in memory."""
    for name in server_certificate.STANDARD_FILES.settings:
        path = fetch_first_value(connection, "SELECT current_setting(%s)", name)
        if not file_exists(connection, path):
            yield Finding(
                "database_configuration",
                Sentence("%(path)s does not exist.", path=resolve_server_file_path(connection, path)),
                PREPARE_REMEDY,
            )


def restore_settings(connection: Connection, listen: Sequence[str]) -> list[str]:
    """Restore the required settings that are wrong now, or would be after a restart; return their names.

    :param listen: this gateway's link addresses. The server must keep listening on those that it listens on now.
    """
    present = read_settings(connection)
    settings = list_required_settings(connection)
    wrong = [setting for setting in settings if classify_setting(setting, present) == "wrong"]
    unnamed = [name for name in server_certificate.STANDARD_FILES.settings if not present[name][1]]
    # The certificate's file names must be set explicitly, because pg_upgradecluster overwrites the defaults.
    wrong += [setting for setting in settings if setting.name in unnamed]
    restart_names = ["listen_addresses", *(setting.name for setting in SETTINGS if setting.restart)]
    at_restart = {name: (present[name][1] or present[name][0], "") for name in restart_names if name in present}
    if unset := [name for name in at_restart if not present[name][1]]:
        at_restart |= {name: (default, "") for name, default in connection.execute(_DEFAULTS, (unset,))}
    addresses = [
        address
        for address in parse_addresses(listen)
        if build_listen_addresses_setting("", [address]).fits(present["listen_addresses"][0])
    ]
    required = (build_listen_addresses_setting(at_restart["listen_addresses"][0], addresses), *SETTINGS)
    wrong += [setting for setting in required if classify_setting(setting, at_restart) == "wrong"]
    values = {setting.name: setting.value for setting in wrong if _may_restore_setting(connection, setting, present)}
    if values:
        change_settings(connection, values)
        reload_config_until_settings_apply(connection, [setting for setting in settings if setting.name in values])
    return list(values)


def _may_restore_setting(connection: Connection, setting: Setting, present: dict[str, tuple[str, str]]) -> bool:
    # The file is correct, but the command line, the database or a role overrides the setting.
    if present[setting.name][1] == setting.value:
        return False
    if setting.name == _WAL_LIMIT:
        return int(present[_WAL_LIMIT][0]) < 0
    if setting.name.startswith("ssl"):  # the server would not start without the files
        return server_certificate.locate_certificate(connection).exist(connection)
    return True
