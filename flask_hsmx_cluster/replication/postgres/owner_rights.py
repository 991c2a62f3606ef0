"""Runs statements on the host's tables with their owner's rights, from a superuser's session.

Any statement on such a table may run the host's code. Even planning a SELECT evaluates parts of index expressions, and
parsing a value evaluates the CHECK of its domain. So the agent never sends one itself::

    with owner_rights.transaction(connection) as owners:
        owner = owners.of(table.oid)
        count = owner.execute(sql.SQL("UPDATE ..."))
        rows = owner.fetch(sql.SQL("SELECT id::text, n FROM ... FOR UPDATE"), ["text", "int8"])
        connection.execute("INSERT INTO hsmx_cluster...")  # bookkeeping stays the superuser's

A statement has no parameters: use ``sql.Literal``. Each call costs a round trip, so do many rows with one: ``execute``
takes several statements or a DO block, and ``fetch`` takes RETURNING. Errors are psycopg's, with all their fields.
Savepoints and ``SET CONSTRAINTS ALL DEFERRED`` work as usual. Never send ``SET CONSTRAINTS ... IMMEDIATE`` on the
connection: it would run the host's triggers. Call
:meth:`TableOwnerTransaction.check_deferred_constraints` instead.

``SET ROLE`` would not do, because a function can reset it. The statement runs in a temporary SECURITY DEFINER function
of the owner's, in which PostgreSQL refuses every change of role. What the host's code leaves in the session is undone
before the superuser goes on: search path, cursors, prepared statements and deferred triggers.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from psycopg import sql
from psycopg.rows import TupleRow

from .connections import Connection, fetch_first_value
from .names import APPLY_ROLE

#: The search path under which none of the host's objects shadows a built-in one.
SAFE_PATH: Final = ("pg_catalog", "pg_temp")

_HEAD: Final = "LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp"
_FUNCTIONS: Final = f"""
-- The role that acts on a table. If its owner is a superuser, or could not reach every row, another role stands in:
-- one that may write the table, or else the one that applies replicated changes.
CREATE OR REPLACE FUNCTION hsmx_cluster.acting_role(relation oid) RETURNS oid STABLE {_HEAD} AS $$
BEGIN
    RETURN (SELECT coalesce((
        SELECT r.oid FROM pg_roles r
        WHERE (r.oid = relowner OR r.oid IN (SELECT grantee FROM aclexplode(relacl))) AND NOT rolsuper
            AND (rolbypassrls OR NOT relrowsecurity OR r.oid = relowner AND NOT relforcerowsecurity)
            AND has_schema_privilege(r.oid, relnamespace, 'USAGE')
            AND true = ALL (SELECT has_table_privilege(r.oid, c.oid, privilege)
                            FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS privilege
                            WHERE relkind <> 'S' OR privilege = 'SELECT')
            AND (r.oid = relowner OR rolname = '{APPLY_ROLE}' OR (SELECT rolsuper FROM pg_roles WHERE oid = relowner))
        ORDER BY r.oid <> relowner, rolname = '{APPLY_ROLE}', r.oid LIMIT 1), relowner)
    FROM pg_class c WHERE c.oid = relation);
END
$$;

-- The replica role keeps the host's event triggers from firing. Changing it discards the session's plans.
CREATE OR REPLACE FUNCTION hsmx_cluster.create_runner(runner text, actor oid) RETURNS void {_HEAD}
SET session_replication_role = replica SET client_min_messages = warning AS $$
BEGIN
    EXECUTE format($create$
        DROP FUNCTION IF EXISTS %1$s(text, text, boolean);
        CREATE FUNCTION %1$s(path text, statement text, counts boolean) RETURNS SETOF record
        SECURITY DEFINER {_HEAD} AS $runner$
        DECLARE
            affected bigint;
        BEGIN
            PERFORM set_config('search_path', path, true);
            IF counts THEN
                EXECUTE statement;
                GET DIAGNOSTICS affected = ROW_COUNT;
                RETURN QUERY SELECT affected;
            ELSE
                RETURN QUERY EXECUTE statement;
            END IF;
        END
        $runner$;
        REVOKE ALL ON FUNCTION %1$s(text, text, boolean) FROM PUBLIC;
        ALTER FUNCTION %1$s(text, text, boolean) OWNER TO %2$s$create$, runner, actor::regrole);
END
$$;

-- Returns the name of this session's function that runs a statement as a role. That role may have altered it.
CREATE OR REPLACE FUNCTION hsmx_cluster.runner_of(actor oid) RETURNS text {_HEAD} AS $$
DECLARE
    runner text := 'pg_temp.hsmx_cluster_as_' || actor;
    function oid := to_regprocedure(runner || '(text, text, boolean)');
BEGIN
    IF NOT EXISTS (SELECT FROM pg_proc WHERE oid = function AND prosecdef AND proowner = actor) THEN
        PERFORM hsmx_cluster.create_runner(runner, actor);
    END IF;
    RETURN runner;
END
$$;

-- The commands that remove this session's cursors and prepared statements. A comment tells namesakes apart.
CREATE OR REPLACE FUNCTION hsmx_cluster.session_objects() RETURNS text[] {_HEAD} AS $$
BEGIN
    RETURN ARRAY(
        SELECT format('CLOSE %I -- %s', name, extract(epoch FROM creation_time)) FROM pg_cursors WHERE name <> ''
        UNION ALL SELECT format('DEALLOCATE %I -- %s', name, extract(epoch FROM prepare_time))
        FROM pg_prepared_statements WHERE from_sql);
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.remove_session_objects(known text[]) RETURNS void {_HEAD} AS $$
DECLARE
    command text;
BEGIN
    FOREACH command IN ARRAY hsmx_cluster.session_objects() LOOP
        IF command <> ALL (known) THEN
            EXECUTE command;
        END IF;
    END LOOP;
END
$$;

-- Returns a statement's rows, which have these columns. If they are NULL, it returns the number of rows affected.
CREATE OR REPLACE FUNCTION hsmx_cluster.run_as(actor oid, path text, statement text, columns text)
RETURNS SETOF record {_HEAD} AS $$
DECLARE
    known text[] := hsmx_cluster.session_objects();
BEGIN
    RETURN QUERY EXECUTE format('SELECT * FROM %s($1, $2, $3) AS result (%s)', hsmx_cluster.runner_of(actor),
        coalesce(columns, 'affected bigint')) USING path, statement, columns IS NULL;
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);  -- a plain SET outlives a function
    PERFORM hsmx_cluster.remove_session_objects(known);
END
$$;

-- Returns the one text that each query selects, and rolls back whatever else it has done. It needs no end_run_as().
-- A query is prepared once a session, by the caller. So it must have no literal of one of the host's types.
CREATE OR REPLACE FUNCTION hsmx_cluster.read_each_as(actor oid, queries text[]) RETURNS text[] {_HEAD} AS $$
DECLARE
    runner text := hsmx_cluster.runner_of(actor);
    plans text[] := '{{}}';
    plan text;
    preparation text;
    prepared text;
    known text[];
    value text;
    results text[] := '{{}}';
BEGIN
    FOR plan, preparation, prepared IN
        SELECT name, concat('PREPARE ', name, ' AS ', query), statement
        FROM (SELECT 'hsmx_cluster_' || md5(query) AS name, query, place
              FROM unnest(queries) WITH ORDINALITY AS given (query, place) OFFSET 0) AS wanted
        LEFT JOIN pg_prepared_statements USING (name) ORDER BY place
    LOOP
        IF prepared IS DISTINCT FROM preparation AND plan <> ALL (plans) THEN
            IF prepared IS NOT NULL THEN  -- the session's user wants the role to run a statement of its own
                EXECUTE 'DEALLOCATE ' || plan;
            END IF;
            EXECUTE preparation;
        END IF;
        plans := plans || plan;
    END LOOP;
    known := hsmx_cluster.session_objects();
    FOREACH plan IN ARRAY plans LOOP
        DECLARE
            complete boolean := false;
        BEGIN
            EXECUTE format('SELECT * FROM %s($1, $2, false) AS result (value text)', runner)
                INTO value USING 'pg_catalog, pg_temp', 'EXECUTE ' || plan;
            complete := true;
            RAISE EXCEPTION 'rollback';
        EXCEPTION WHEN OTHERS OR query_canceled OR assert_failure THEN
            IF NOT complete THEN
                PERFORM hsmx_cluster.remove_session_objects(known);
                RAISE;
            END IF;
        END;
        results := results || value;
    END LOOP;
    PERFORM hsmx_cluster.remove_session_objects(known);
    RETURN results;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.read_as(actor oid, query text) RETURNS text {_HEAD} AS $$
BEGIN
    RETURN (hsmx_cluster.read_each_as(actor, ARRAY[query]))[1];
END
$$;

-- For the cluster's SECURITY DEFINER functions. Their caller commits, so deferred triggers get no more than its rights.
CREATE OR REPLACE FUNCTION hsmx_cluster.as_owner(relation oid, statement text) RETURNS void {_HEAD} AS $$
BEGIN
    PERFORM FROM hsmx_cluster.run_as(hsmx_cluster.acting_role(relation), 'pg_catalog, pg_temp', statement, NULL)
        AS result (affected bigint);
END
$$;

-- Runs a CREATE TRIGGER FOR EACH ROW. On a partitioned table, it evaluates parts of the partition key's expressions.
CREATE OR REPLACE FUNCTION hsmx_cluster.create_row_trigger(relation regclass, statement text, by_agent boolean)
RETURNS void {_HEAD} AS $$
DECLARE
    actor oid := (SELECT relowner FROM pg_class WHERE oid = relation);
BEGIN
    EXECUTE format('LOCK %s IN SHARE ROW EXCLUSIVE MODE', relation);
    IF NOT EXISTS (SELECT FROM pg_partition_tree(relation) JOIN pg_partitioned_table ON partrelid = relid
                   WHERE partexprs IS NOT NULL)
    THEN
        EXECUTE statement;
        RETURN;
    END IF;
    PERFORM FROM hsmx_cluster.run_as(actor, 'pg_catalog, pg_temp', statement, NULL) AS result (affected bigint);
    IF by_agent THEN
        PERFORM hsmx_cluster.end_run_as(actor, 'pg_catalog, pg_temp');
        RESET search_path;
    END IF;
END
$$;

-- Makes sure that the commit fires none of the host's triggers. A trigger can defer itself again, but only by writing.
-- So the queue is empty after a round that has not advanced the command counter. The write fence's check is taken out
-- of the queue meanwhile, because it always defers itself again.
CREATE OR REPLACE FUNCTION hsmx_cluster.drain_triggers(actor oid, path text) RETURNS void {_HEAD}
SET session_replication_role = replica AS $$
DECLARE
    fenced boolean := EXISTS (
        SELECT FROM pg_trigger WHERE tgrelid = 'hsmx_cluster.commit_check'::regclass AND tgname = 'at_commit');
    before record;
    after record;
BEGIN
    IF fenced THEN
        SET CONSTRAINTS hsmx_cluster.at_commit IMMEDIATE;
    END IF;
    PERFORM hsmx_cluster.runner_of(actor);
    INSERT INTO hsmx_cluster.commit_check VALUES (0) RETURNING ctid, cmin::text::bigint AS command INTO before;
    PERFORM FROM hsmx_cluster.run_as(actor, path, 'SET CONSTRAINTS ALL IMMEDIATE', NULL) AS result (affected bigint);
    INSERT INTO hsmx_cluster.commit_check VALUES (0) RETURNING ctid, cmin::text::bigint AS command INTO after;
    IF after.command <> before.command + 1 THEN
        RAISE EXCEPTION 'A deferred trigger defers itself again, and would run with a superuser''s rights'
            USING ERRCODE = 'insufficient_privilege';
    END IF;
    DELETE FROM hsmx_cluster.commit_check WHERE ctid IN (before.ctid, after.ctid);
    IF fenced THEN
        SET CONSTRAINTS hsmx_cluster.at_commit DEFERRED;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.end_run_as(actor oid, path text) RETURNS void {_HEAD} AS $$
BEGIN
    IF pg_current_xact_id_if_assigned() IS NULL THEN
        RETURN;  -- nothing was written, so nothing is deferred
    END IF;
    PERFORM FROM hsmx_cluster.run_as(actor, path, 'SET CONSTRAINTS ALL IMMEDIATE', NULL) AS result (affected bigint);
    PERFORM hsmx_cluster.drain_triggers(actor, path);
    IF current_setting('hsmx_cluster.to_be_checked', true) = 'yes' THEN
        INSERT INTO hsmx_cluster.commit_check VALUES (0);
    END IF;
END
$$;

REVOKE ALL ON FUNCTION hsmx_cluster.create_runner, hsmx_cluster.runner_of, hsmx_cluster.run_as, hsmx_cluster.read_as,
    hsmx_cluster.read_each_as, hsmx_cluster.as_owner, hsmx_cluster.create_row_trigger, hsmx_cluster.drain_triggers,
    hsmx_cluster.end_run_as FROM PUBLIC;
"""
_CONSTRAINT_TRIGGERS: Final = """
SELECT string_agg(format('%%s.%%I', connamespace::regnamespace, conname), ', ') FROM pg_constraint
WHERE contype = 't' AND condeferrable AND hsmx_cluster.acting_role(conrelid) = %s::oid
    AND has_schema_privilege(hsmx_cluster.acting_role(conrelid), connamespace, 'USAGE')
"""
#: Relations with the same owner and privileges have the same reader, so one of them is asked for all.
_READERS: Final = b"""
WITH alike AS MATERIALIZED (
    SELECT hsmx_cluster.acting_role(min(oid)) AS actor, array_agg(oid) AS oids, relnamespace,
        relrowsecurity AND relforcerowsecurity AS is_filtered
    FROM unnest(%s::oid[]) AS oid JOIN pg_class USING (oid)
    GROUP BY relowner, relacl::text, relnamespace, relkind, relrowsecurity, relforcerowsecurity)
SELECT actor, oids FROM alike JOIN pg_roles r ON r.oid = actor
WHERE has_table_privilege(actor, oids[1], 'SELECT') AND has_schema_privilege(actor, relnamespace, 'USAGE')
    AND (rolsuper OR rolbypassrls OR NOT is_filtered)
ORDER BY 1
"""


def install(connection: Connection) -> None:
    """Create or update the functions that run statements as a table's owner. They are dropped with the schema."""
    connection.execute(_FUNCTIONS.encode())


def build_row_trigger_sql(table: sql.Identifier, creation: sql.Composable) -> sql.Composed:
    """Return the statement with which the agent creates a row-level trigger on one of the host's tables."""
    return sql.SQL("SELECT hsmx_cluster.create_row_trigger({}, {}, true)").format(
        table.as_string(None), creation.as_string(None)
    )


def group_by_reading_role(connection: Connection, relations: Iterable[int]) -> dict[int, set[int]]:
    """Group tables or sequences by the role that reads them. An object that its role cannot fully read is omitted."""
    by_role: dict[int, set[int]] = {}
    for role, oids in connection.execute(_READERS, (list(relations),)):
        by_role.setdefault(role, set()).update(oids)
    return by_role


@dataclass(frozen=True)
class TableOwnerSession:
    """Runs statements as one role, within :func:`transaction`.

    :param role: the oid of the role.
    :param path: the statements' search path, as SQL.
    """

    connection: Connection
    role: int
    path: str

    def execute(self, statement: sql.Composable) -> int:
        """Run one or more statements, and return how many rows the last one affected."""
        call = self._build_run_as_owner_call(statement, None)
        query = sql.SQL("SELECT * FROM {} AS result (affected int8)").format(call)
        return int(self.connection.execute(query, prepare=False).fetchall()[0][0])

    def fetch(self, query: sql.Composable, types: Sequence[str]) -> list[TupleRow]:
        """Run one statement as the owner, and return its rows.

        :param types: the exact types of the result columns. They must be built in, so cast the host's values to
            ``text``.
        """
        return self.connection.execute(self.select(query, types), prepare=False).fetchall()

    def select(self, query: sql.Composable, types: Sequence[str]) -> sql.Composed:
        """Return a SELECT that runs a statement as the owner, for use inside a superuser's statement.

        The result columns are named ``c0``, ``c1`` and so on.
        """
        columns = ", ".join(f"c{place} {name}" for place, name in enumerate(types))
        return sql.SQL("SELECT * FROM {} AS result ({})").format(
            self._build_run_as_owner_call(query, columns), sql.SQL(columns)
        )

    def take(self, table: sql.Identifier) -> None:
        """Transfer a temporary table to this role. ANALYZE and CREATE INDEX then run with its rights too."""
        name = fetch_first_value(self.connection, "SELECT %s::oid::regrole::text", self.role)
        self.connection.execute(sql.SQL("ALTER TABLE {} OWNER TO {}").format(table, sql.SQL(name)))

    def _build_run_as_owner_call(self, statement: sql.Composable, columns: str | None) -> sql.Composed:
        text = statement.as_string(self.connection)
        return sql.SQL("hsmx_cluster.run_as({}::oid, {}, {}, {})").format(self.role, self.path, text, columns)


class TableOwnerTransaction:
    """Provides a session for each table owner within one :func:`transaction`."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._roles: dict[int, int] = {}
        self._acting: dict[int, TableOwnerSession] = {}
        self._session_path = fetch_first_value(connection, "SHOW search_path")

    def of(self, table: int, search_path: Sequence[str] = SAFE_PATH) -> TableOwnerSession:
        """Return a session that runs statements as the owner of the table with this oid.

        :param search_path: the search path that the host's triggers need, from :func:`.search_path.infer_search_path`.
        """
        if table not in self._roles:
            self._roles[table] = fetch_first_value(self.connection, "SELECT hsmx_cluster.acting_role(%s::oid)", table)
        return self.as_role(self._roles[table], search_path)

    def as_role(self, role: int, search_path: Sequence[str] = SAFE_PATH) -> TableOwnerSession:
        """Return a session that runs statements as the role with this oid. No other role can stand in for DDL."""
        path = sql.SQL(", ").join(map(sql.Identifier, search_path)).as_string(self.connection)
        owner = TableOwnerSession(self.connection, role, path)
        self._acting.setdefault(owner.role, owner)
        return owner

    def check_deferred_constraints(self) -> None:
        """Check the deferred constraints and fire the deferred triggers now. All constraints are then immediate."""
        self._fire_triggers_by_owner()
        if owner := next(iter(self._acting.values()), None):
            owner.execute(sql.SQL("SET CONSTRAINTS ALL IMMEDIATE"))

    def _fire_triggers_by_owner(self) -> None:
        """Fire deferred triggers as each table's owner.

        Before PostgreSQL 18 they run as the role that requests the check.
        """
        if len(self._acting) < 2 or not fetch_first_value(self.connection, "SELECT pg_current_xact_id_if_assigned()"):
            return
        for owner in self._acting.values():
            if names := fetch_first_value(self.connection, _CONSTRAINT_TRIGGERS, owner.role):
                owner.execute(sql.SQL("SET CONSTRAINTS {} IMMEDIATE").format(sql.SQL(names)))

    def _end(self) -> None:
        self._fire_triggers_by_owner()
        if owner := next(iter(self._acting.values()), None):
            ending = sql.SQL(
                "SELECT hsmx_cluster.end_run_as({}::oid, {}), pg_catalog.set_config('search_path', {}, false)"
            )
            self.connection.execute(ending.format(owner.role, owner.path, self._session_path), prepare=False)


@contextmanager
def transaction(connection: Connection, *, as_replica: bool = False) -> Iterator[TableOwnerTransaction]:
    """Begin a transaction or a savepoint in which statements run with the rights of each table's owner.

    Deferred constraints are checked when the block ends. The write fence still checks its lease at the commit.

    :param connection: a superuser's connection to a database that has the cluster's schema.
    :param as_replica: write as an apply worker does: without the write fence, and the host's triggers and foreign keys.
    """
    with connection.transaction():  # a rollback makes psycopg drop all prepared statements, the host's too
        if as_replica:
            connection.execute("SET LOCAL session_replication_role = replica")
        owners = TableOwnerTransaction(connection)
        yield owners
        owners._end()
