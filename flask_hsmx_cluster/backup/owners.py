"""Lets a restore that root runs act as each table's owner, within a session of the app's own role.

A superuser's session with ``SET ROLE`` would not do, because the host's functions could reset the role.
:mod:`..replication.postgres.owner_rights` needs the cluster's schema, which a new gateway lacks. So the app's session
creates a temporary SECURITY DEFINER function for each role, and a superuser only hands it to that role. The function
ends with the session. It demands a secret, so that the host's code cannot call it.

The app's schemas are on that function's search path. So a statement must name ``pg_catalog`` for each function and
operator whose argument types don't match exactly. Otherwise the app could supply a better match.
"""

import hashlib
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Final

from psycopg import errors, sql

from ..errors import ClusterError, RequestRefused
from ..replication.postgres.connections import Connection, fetch_first_value
from ..replication.postgres.names import APPLY_ROLE
from ..replication.postgres.row_sql import join_identifiers
from ..replication.postgres.search_path import HOST_ONLY

_OTHER_OWNERS: Final = f"""
SELECT ARRAY(SELECT DISTINCT relowner FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'S') AND {HOST_ONLY} AND NOT pg_has_role(relowner, 'USAGE'))
"""
_ROLES: Final = f"""
SELECT oid, rolname::text, has_database_privilege(oid, current_database(), 'TEMP') FROM pg_roles
WHERE oid = ANY(%s::oid[]) OR rolname IN (current_user, '{APPLY_ROLE}')
""".encode()
_RUNNER: Final = """
CREATE FUNCTION pg_temp.{name}(secret bytea, statement text, counts boolean, OUT result text)
SECURITY DEFINER LANGUAGE plpgsql SET search_path = {path} AS $$
BEGIN
    IF encode(sha256(secret), 'hex') IS DISTINCT FROM {digest} THEN
        RAISE insufficient_privilege;
    ELSIF counts THEN
        EXECUTE statement;
        GET DIAGNOSTICS result = ROW_COUNT;
    ELSE
        EXECUTE statement INTO result;
    END IF;
END
$$;
GRANT EXECUTE ON FUNCTION pg_temp.{name} TO PUBLIC
"""
#: Selects the role with these privileges on all rows of these tables. It is the first table's owner if possible.
#: A superuser reads only its sequences, because any statement on a table may run the host's functions.
_ACTOR: Final = """
SELECT r.oid FROM pg_roles r WHERE r.oid = ANY(%s::oid[]) AND true = ALL (
    SELECT has_table_privilege(r.oid, c.oid, privilege) AND has_schema_privilege(r.oid, relnamespace, 'USAGE')
        AND (NOT rolsuper OR r.oid = relowner AND relkind = 'S')
        AND (rolbypassrls OR NOT relrowsecurity OR r.oid = relowner AND NOT relforcerowsecurity)
    FROM pg_class c, unnest(%s::text[]) AS privilege WHERE c.oid = ANY(%s::oid[]))
ORDER BY rolsuper, r.oid <> %s::oid, rolname <> current_user, r.oid LIMIT 1
"""
#: Selects a superuser, and the superusers' tables and sequences that the app cannot fully use, with their schemas.
_OUT_OF_REACH: Final = f"""
SELECT min(relowner), string_agg(c.oid::regclass::text, ', '), string_agg(DISTINCT n.oid::regnamespace::text, ', ')
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_roles r ON r.oid = relowner
WHERE relkind IN ('r', 'p', 'S') AND {HOST_ONLY} AND rolsuper AND (
    relrowsecurity OR NOT has_schema_privilege(n.oid, 'USAGE') OR false = ANY (
        SELECT has_table_privilege(c.oid, privilege)
        FROM pg_catalog.unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS privilege))
HAVING bool_or(relkind <> 'S')
""".encode()
#: Of the privileges on a sequence, UPDATE allows nextval(). PostgreSQL skips the two that a sequence cannot have.
_STAND_IN: Final = """
CREATE ROLE {role} BYPASSRLS IN ROLE SESSION_USER;
GRANT USAGE ON SCHEMA {schemas} TO {role};
GRANT SELECT, INSERT, UPDATE, DELETE ON {relations} TO {role}
"""
#: Selects the statements that disable the host's event triggers, and those that enable them again.
_EVENT_TRIGGERS: Final = b"""
SELECT string_agg(pg_catalog.format('ALTER EVENT TRIGGER %I DISABLE', evtname), '; '),
    string_agg(pg_catalog.format('ALTER EVENT TRIGGER %I ENABLE %s', evtname,
        CASE evtenabled WHEN 'A' THEN 'ALWAYS' WHEN 'R' THEN 'REPLICA' END), '; ')
FROM pg_event_trigger WHERE evtenabled <> 'D' AND evtname !~ '^hsmx_cluster_'
"""
_SUPERUSER: Final = "SELECT oid FROM pg_roles WHERE rolsuper AND (oid = ANY(%s::oid[]) OR rolname = current_user)"


class Owners:
    """Runs statements on the host's tables, which are given by oid. Without borrowed rights, they run as the app."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._secrets: dict[int, bytes] = {}
        self._runners: dict[int, sql.Identifier] = {}

    def alter(self, table: int, statement: str) -> None:
        """Run a statement that only the owner of a table or a sequence may run."""
        self._run(self._find_owner(table), statement, counts=True)

    def write(self, table: int, statement: sql.Composable) -> int:
        """Run a statement on a table's rows, and return how many it has affected."""
        actor = self._find_actor([table], ["SELECT", "INSERT", "UPDATE", "DELETE"])
        return int(self._run(actor, statement.as_string(), counts=True))

    def read(self, tables: Sequence[int], query: str) -> str:
        """Return the one value that a query selects from these tables, as a text."""
        return self._run(self._find_actor(tables, ["SELECT"]), query, counts=False)

    def borrow(self, superuser: Connection, owners: list[int], cleanup: ExitStack) -> None:
        """Get the rights of these roles, and of the role that applies replicated changes."""
        connection = self.connection
        roles = connection.execute(_ROLES, (owners,)).fetchall()
        if lacking := [name for _, name, has_temporary_tables in roles if not has_temporary_tables]:
            names = sql.Identifier(connection.info.dbname), join_identifiers(lacking)
            superuser.execute(sql.SQL("GRANT TEMP ON DATABASE {} TO {}").format(*names))
            cleanup.callback(superuser.execute, sql.SQL("REVOKE TEMP ON DATABASE {} FROM {}").format(*names))
        handovers = [self._create_runner(oid, role) for oid, role, _ in roles]
        with superuser.transaction(), Owners(superuser).suspend_event_triggers():
            superuser.execute(sql.SQL("; ").join(handovers))

    @contextmanager
    def suspend_event_triggers(self) -> Iterator[None]:
        """Keep a superuser's statements from firing the host's event triggers. Only this transaction sees that."""
        superuser = fetch_first_value(self.connection, _SUPERUSER, [*self._runners])
        [(disable, enable)] = self.connection.execute(_EVENT_TRIGGERS).fetchall()
        if superuser and disable:
            self._run(superuser, disable, counts=True)
        yield
        if superuser and enable:
            self._run(superuser, enable, counts=True)

    @contextmanager
    def stand_in_for_superusers(self) -> Iterator[None]:
        """Let an ordinary role write the tables that only a superuser could. It exists only within the transaction."""
        found = self.connection.execute(_OUT_OF_REACH).fetchone()
        if found is None or found[0] not in self._runners:
            yield
            return
        superuser, relations, schemas = found
        role = f"hsmx_restore_{secrets.token_hex(8)}"
        self._run(superuser, _STAND_IN.format(role=role, schemas=schemas, relations=relations), counts=True)
        oid = fetch_first_value(self.connection, "SELECT %s::regrole::oid", role)
        self._run(superuser, self._create_runner(oid, role).as_string(), counts=True)
        yield
        self._run(superuser, f"DROP OWNED BY {role}; DROP ROLE {role}", counts=True)

    def _create_runner(self, oid: int, role: str) -> sql.Composed:
        """Create a role's function, and return the statement with which a superuser hands it over."""
        connection = self.connection
        schemas = fetch_first_value(connection, "SELECT current_schemas(false)")
        path = join_identifiers(("pg_catalog", *schemas, "pg_temp"))
        # Each role gets its own secret, because it could alter its function to learn it.
        self._secrets[oid] = secrets.token_bytes()
        digest = hashlib.sha256(self._secrets[oid]).hexdigest()
        name = f"hsmx_restore_{secrets.token_hex(8)}"
        connection.execute(sql.SQL(_RUNNER).format(name=sql.Identifier(name), path=path, digest=digest))
        schema = fetch_first_value(connection, "SELECT pg_catalog.pg_my_temp_schema()::pg_catalog.regnamespace")
        self._runners[oid] = sql.Identifier(schema, name)
        return sql.SQL("ALTER FUNCTION {} OWNER TO {}").format(self._runners[oid], sql.Identifier(role))

    def _find_owner(self, table: int) -> int | None:
        query = "SELECT relowner FROM pg_class WHERE oid = %s::oid"
        return fetch_first_value(self.connection, query, table) if self._runners else None

    def _find_actor(self, tables: Sequence[int], privileges: list[str]) -> int | None:
        owner = self._find_owner(tables[0])
        return owner and fetch_first_value(self.connection, _ACTOR, [*self._runners], privileges, [*tables], owner)

    def _run(self, role: int | None, statement: str, counts: bool) -> str:
        if role in self._runners:
            call = sql.SQL("SELECT {}(%s, %s, %s)").format(self._runners[role]).as_string()
            return str(fetch_first_value(self.connection, call, self._secrets[role], statement, counts))
        cursor = self.connection.execute(statement.encode())
        return str(cursor.rowcount if counts else cursor.fetchall()[0][0])


@contextmanager
def act_as_owners(connection: Connection, connect_as_superuser: Callable[[], Connection] | None) -> Iterator[Owners]:
    """Give the app's session the rights that it lacks, if a superuser can log in.

    :raises RequestRefused: the block has lacked a right.
    """
    owners = Owners(connection)
    remedy = "Run the command as root, who restores as the tables' owner."
    others = fetch_first_value(connection, _OTHER_OWNERS)
    may_stage = fetch_first_value(connection, "SELECT has_database_privilege(current_database(), 'TEMP')")
    with ExitStack() as cleanup:
        if connect_as_superuser:
            remedy = f"Grant that right to the app's role, {connection.info.user}, and to any other owner of the table."
            try:
                if others or not may_stage:
                    owners.borrow(cleanup.enter_context(connect_as_superuser()), others, cleanup)
            except ClusterError as error:  # the app's own rights may be enough
                remedy = f"Let the system user postgres log in over the Unix socket. {error.message}"
        try:
            yield owners
        except errors.InsufficientPrivilege as error:
            raise RequestRefused(
                f"The restore lacks a right: {error.diag.message_primary}.", f"Nothing was changed. {remedy}"
            ) from None
