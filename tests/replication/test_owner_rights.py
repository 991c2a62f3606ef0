"""The host's code never runs as a superuser, whatever it does to get there."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from psycopg import errors, sql

from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres import copy_in, owner_rights
from flask_hsmx_cluster.replication.postgres.connections import Connection, connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import APPLY_ROLE
from flask_hsmx_cluster.replication.prepare import access, row_counts
from flask_hsmx_cluster.replication.prepare.prepare import create_roles
from flask_hsmx_cluster.replication.prepare.table_checks import check_tables
from flask_hsmx_cluster.replication.resync import new_tables
from flask_hsmx_cluster.replication.resync.rejoin import rejoin
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.sequences.sequences import SharedSequences
from flask_hsmx_cluster.replication.storage import publication_checks, schema
from flask_hsmx_cluster.replication.storage.quarantine_filter import FOUND_BY_COMPARISON
from flask_hsmx_cluster.replication.streams import publications
from flask_hsmx_cluster.replication.verify import repair
from flask_hsmx_cluster.replication.verify.comparison import ComparedDatabases, verify
from sample_app.lab.postgres import PostgresServer

from .conftest import OWNER, Pair
from .host_code import EVERY_KIND, SCOPE, SPY, HostCodeLog
from .hosted import HostSchemaPair

VERSIONS = "CREATE TABLE alembic_version (version_num varchar(32) CHECK (length(version_num) > spy('exclusion')))"


def test_host_code_never_runs_as_superuser_from_cluster_creation_to_migration(pair: Pair) -> None:
    spied = HostCodeLog(pair)
    with closing(HostSchemaPair(pair, EVERY_KIND + VERSIONS, SCOPE)) as gateways:
        a = gateways.a
        b = gateways.b
        gateways.app(a, "INSERT INTO sale (price, hours) VALUES (2, '[2,5)'), (3, '[1,9)')")
        gateways.app(a, "INSERT INTO visit VALUES ('sad', '{1}', 'a'), ('glad', '{2}', 'a')")
        gateways.app(a, "INSERT INTO usage VALUES (1, 'wan')")
        spied.kinds()

        gateways.first_copy(b, a)
        storing = {"domain", "generated", "default", "index", "trigger", "deferred"}
        assert spied.kinds() >= storing | {"element", "partition", "planner", "predicate", "statistics"}

        gateways.settle(a, b)
        fork = gateways.promote(b, a)
        assert "statistics" in spied.kinds()
        for gateway, price in ((a, 10), (b, 20)):
            gateways.app(
                gateway, f"INSERT INTO sale (price) VALUES ({price}); UPDATE sale SET price = {price} WHERE id = 1"
            )
            gateways.app(gateway, f"UPDATE visit SET note = '{price}'; INSERT INTO usage VALUES (1, '{price}')")
        spied.kinds()
        with connect(gateways.conninfo(b)) as peer:
            rejoin(gateways.between(a, peer, b), gateways.scope, fork)
        assert spied.kinds() >= storing | {"element", "cast", "range"}

        gateways.settle(b, a)
        with connect(gateways.conninfo(b)) as peer:
            assert verify(peer, a.connection, gateways.scope, a.id, chunk=1).equal
        assert spied.kinds() >= {"element", "statistics"}

        with a.server.connect() as admin:
            admin.execute("SET session_replication_role = replica")
            admin.execute("UPDATE visit SET note = 'spoilt'")
        with connect(gateways.conninfo(b)) as peer:
            result = verify(peer, a.connection, gateways.scope, a.id)
            databases = ComparedDatabases(peer, a.connection, gateways.scope, a.id)
            assert repair.quarantine_differences(databases, result)["quarantined"] == 2
        assert [row.note for row in a.quarantine()].count(FOUND_BY_COMPARISON) == 2
        assert "element" in spied.kinds()

        gateways.app(
            b,
            """CREATE TABLE usage_2 (LIKE usage, CHECK (spy('attached', month) = 2));
               INSERT INTO usage_2 VALUES (2, 'x');
               ALTER TABLE usage ATTACH PARTITION usage_2 FOR VALUES IN (2); ALTER TABLE usage ADD note text;
               SET constraint_exclusion = on; INSERT INTO alembic_version VALUES ('first')""",
        )
        gateways.app(b, "TRUNCATE usage")
        assert spied.kinds() >= {"attached", "partition", "exclusion", "planner"}


@pytest.mark.thorough
def test_newly_shared_table_is_archived_and_emptied_with_its_owners_rights(pair: Pair) -> None:
    spied = HostCodeLog(pair)
    with closing(HostSchemaPair(pair, EVERY_KIND, Scope(SCOPE.tables[1:]))) as gateways:
        gateways.renew(SCOPE)
        spied.kinds()
        with connect(gateways.conninfo(gateways.a)) as peer:
            assert new_tables.subscribe_new_tables(gateways.b.connection, peer, gateways.scope)
        assert spied.kinds() >= {"planner", "trigger", "deferred"}


@pytest.mark.thorough
def test_a_table_that_hides_its_rows_from_its_owner_is_copied_again_after_a_migration(pair: Pair) -> None:
    tables = """CREATE TABLE t (id int); INSERT INTO t VALUES (1), (2);
                ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"""
    with closing(HostSchemaPair(pair, tables, Scope((TableScope("public", "t", "shared"),)))) as gateways:
        gateways.migrate("ALTER TABLE t ADD v float8 DEFAULT random()")
        assert new_tables.resync_recreated_tables(gateways.b.connection, gateways.a.connection)
        gateways.rejoin(gateways.b, gateways.a, ForkPoint(2, "0/0", "0/0"))
        assert gateways.b.execute("TABLE t") == gateways.a.execute("TABLE t")


def test_no_superuser_session_opens_while_the_app_owns_the_clusters_schema(pair: Pair) -> None:
    with pair.a.connect(user=OWNER) as app:
        app.execute("CREATE SCHEMA hsmx_cluster")
        with pytest.raises(DatabaseFailure, match=f"belongs to the role {OWNER}") as caught:
            connect(pair.a.dsn)
        app.execute(caught.value.remedy.partition("run: ")[2].encode())
    with connect(pair.a.dsn) as agent:
        assert not schema.installed(agent)


# -- the mechanism ---------------------------------------------------------------------------------------------------


class Database:
    """A database with a fenced table ``t`` of an ordinary owner, and the agent's connection."""

    def __init__(self, server: PostgresServer, agent: Connection) -> None:
        self.server = server
        self.agent = agent
        self.app(f"{SPY} CREATE TABLE t (id int PRIMARY KEY, parent int REFERENCES t INITIALLY DEFERRED)")
        create_roles(agent, [])
        schema.install(agent, "a" * 32, "")
        write_fence.arm(agent, Scope((TableScope("public", "t", "shared"),)))
        write_fence.grant_lease(agent, 1, 1e9)

    def app(self, statements: str) -> None:
        with self.server.connect(user=OWNER) as connection:
            connection.execute(statements.encode())

    def oid(self, table: str = "t") -> int:
        return int(fetch_first_value(self.agent, "SELECT %s::regclass::oid", f"public.{table}"))

    def run(self, *statements: str) -> None:
        with owner_rights.transaction(self.agent) as owners:
            for statement in statements:
                owners.of(self.oid(), ["public"]).execute(sql.SQL(statement))

    def actor(self, table: str) -> Any:
        with owner_rights.transaction(self.agent) as owners:
            return owners.of(self.oid(table)).fetch(sql.SQL("SELECT current_user::text"), ["text"])[0][0]


@pytest.fixture
def database(pair: Pair) -> Iterator[Database]:
    spied = HostCodeLog(pair)
    with connect(pair.a.dsn) as agent:
        yield Database(pair.a, agent)
    spied.kinds()


def test_host_code_left_in_the_session_never_runs_as_superuser(database: Database) -> None:
    agent = database.agent
    runner = f"pg_temp.hsmx_cluster_as_{fetch_first_value(agent, 'SELECT %s::regrole::oid', OWNER)}"
    database.app("CREATE FUNCTION lower(varchar) RETURNS text RETURN note('shadow')::text")
    for trap in (
        f"ALTER FUNCTION {runner} SECURITY INVOKER",
        "DECLARE held CURSOR WITH HOLD FOR SELECT note('cursor')",
        "SET search_path = public; SET LOCAL search_path = pg_catalog, pg_temp",
        "CREATE TEMP VIEW pg_proc AS SELECT * FROM pg_catalog.pg_proc WHERE note('view')",
    ):
        database.run(trap, "SELECT note('next')")
        assert agent.execute("SELECT lower('A'::varchar) FROM pg_proc LIMIT 1").fetchall() == [("a",)]
    assert fetch_first_value(agent, "SELECT count(*) FROM pg_cursors WHERE is_holdable") == 0

    replace = """DO $$ DECLARE plan text := (SELECT name FROM pg_prepared_statements WHERE statement = 'SELECT 7');
        BEGIN EXECUTE format('DEALLOCATE %1$I; PREPARE %1$I AS SELECT public.spy(''prepared'', 8)', plan); END $$"""
    agent.execute("SELECT 7", prepare=True)
    with pytest.raises(errors.DivisionByZero):
        database.run(f"{replace}; SELECT 1 / 0")
    assert agent.execute("SELECT 7", prepare=True).fetchall() == [(7,)]
    database.run(replace)
    with pytest.raises(errors.InvalidSqlStatementName):
        agent.execute("SELECT 7", prepare=True)


def test_periodic_checks_plan_their_queries_as_the_table_owner_instead_of_superuser(
    database: Database, pair: Pair
) -> None:
    agent = database.agent
    database.app("""
        CREATE TABLE sale (id int PRIMARY KEY, amount int DEFAULT spy('default'));
        CREATE INDEX ON sale ((id + spy('planner'))); INSERT INTO sale VALUES (1);
        CREATE TABLE hidden AS SELECT 1 AS id; ALTER TABLE hidden ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE PUBLICATION reports FOR TABLE sale WHERE (id > 0)""")
    publications.publish(agent, Scope((TableScope("public", "sale", "shared"),)))
    spied = HostCodeLog(pair)
    assert list(publication_checks.check_foreign_publications(agent)) == []
    assert spied.kinds() == {"default", "planner"}
    with connect(database.server.dsn) as audit:
        names = ["public.sale", "public.t", "public.missing", "public.hidden"]
        assert row_counts.find_nonempty_tables(audit, names) == ("public.sale", "public.hidden")
    assert spied.kinds() == {"planner"}


def test_view_replacing_a_sequence_is_read_with_the_owners_rights(database: Database, pair: Pair) -> None:
    database.app("CREATE TABLE s (id serial PRIMARY KEY)")
    sequences = SharedSequences(database.agent, Scope((TableScope("public", "s", "shared"),)))
    database.app("""ALTER SEQUENCE s_id_seq RENAME TO former;
                    CREATE VIEW s_id_seq AS SELECT spy('view')::int8 AS last_value, true AS is_called""")
    spied = HostCodeLog(pair)
    sequences.publish_positions(database.agent)
    assert spied.kinds() == {"view"}


def test_superusers_partition_of_a_local_table_is_read_with_the_tables_rights(database: Database, pair: Pair) -> None:
    database.app("""CREATE TABLE log (id serial PRIMARY KEY) PARTITION BY RANGE (id);
                    CREATE FUNCTION shift() RETURNS int IMMUTABLE RETURN 0; CREATE INDEX ON log ((id + shift()))""")
    database.agent.execute("CREATE TABLE public.log_1 PARTITION OF public.log DEFAULT")
    database.app("CREATE OR REPLACE FUNCTION shift() RETURNS int IMMUTABLE RETURN spy('planner')")
    spied = HostCodeLog(pair)
    SharedSequences(database.agent, Scope((TableScope("public", "t", "shared"),))).move(database.agent)
    assert spied.kinds() == {"planner"}


def test_new_partition_does_not_get_a_host_trigger_that_imitates_the_write_fences_name(database: Database) -> None:
    database.app("CREATE TABLE usage (month int, mine int) PARTITION BY LIST (month)")
    scope = Scope((TableScope("public", "usage", "shared", columns=("month",)),))
    publications.publish(database.agent, scope)
    write_fence.arm(database.agent, scope)
    database.app("""
        CREATE DOMAIN part AS int CHECK (public.spy('element', VALUE) > 0);
        CREATE TRIGGER hsmx_cluster_guard_own AFTER INSERT ON usage WHEN ('{1}'::part[] IS NULL)
            EXECUTE FUNCTION spy_trigger(' ON public.usage FOR ');
        CREATE TABLE "'); SELECT public.note($$text$$); --" PARTITION OF usage FOR VALUES IN (1)""")
    assert write_fence.list_unfenced_tables(database.agent, scope) == []


@pytest.mark.thorough
def test_the_apply_role_gets_no_right_that_the_owner_lacks(database: Database) -> None:
    database.agent.execute("""
        CREATE TABLE public.salary (id int);
        CREATE FUNCTION public.elevated() RETURNS int SECURITY DEFINER RETURN 1;
        REVOKE ALL ON FUNCTION public.elevated FROM PUBLIC""")
    database.app("""
        CREATE TABLE tariff (id int);
        CREATE FUNCTION valid(int) RETURNS boolean LANGUAGE sql AS 'SELECT true -- tariff, salary, elevated()';
        ALTER TABLE t ADD CHECK (valid(id))""")
    publications.publish(database.agent, Scope((TableScope("public", "t", "shared"),)))
    rights = """SELECT has_table_privilege(%(role)s, 'public.tariff', 'SELECT'),
        has_table_privilege(%(role)s, 'public.salary', 'SELECT'),
        has_function_privilege(%(role)s, 'public.elevated()', 'EXECUTE')"""
    assert database.agent.execute(rights, {"role": APPLY_ROLE}).fetchall() == [(True, False, False)]


@pytest.mark.thorough
def test_ordinary_user_cannot_run_a_prepared_statement_with_the_table_owners_rights(database: Database) -> None:
    database.app("CREATE TABLE alembic_version (version_num text); INSERT INTO alembic_version VALUES ('first')")
    with database.server.connect() as session:
        session.execute("CREATE ROLE guest; SET ROLE guest; SELECT hsmx_cluster.revision()")
        plan = fetch_first_value(session, "SELECT name FROM pg_prepared_statements WHERE from_sql")
        session.execute(f"DEALLOCATE {plan}; PREPARE {plan} AS SELECT ARRAY[current_user]::text")
        assert fetch_first_value(session, "SELECT hsmx_cluster.revision()") == "first"


def test_deferred_constraints_are_checked_before_commit_but_the_write_lease_at_commit(database: Database) -> None:
    database.run("INSERT INTO t VALUES (1, 2)", "INSERT INTO t VALUES (2, 1)")
    with pytest.raises(errors.ForeignKeyViolation):
        database.run("INSERT INTO t VALUES (3, 9)")

    database.app("""
        CREATE FUNCTION again() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM public.note('again');
            SET CONSTRAINTS ALL DEFERRED;
            INSERT INTO public.t SELECT NEW.id + 1 WHERE NEW.id < 110;
            RETURN NULL;
        END $$;
        CREATE CONSTRAINT TRIGGER again AFTER INSERT ON t INITIALLY DEFERRED
            FOR EACH ROW WHEN (NEW.id >= 100) EXECUTE FUNCTION again();
        ALTER TABLE t ENABLE ALWAYS TRIGGER again""")
    with pytest.raises(errors.InsufficientPrivilege, match="defers itself again"):
        database.run("INSERT INTO t VALUES (100)")

    with pytest.raises(errors.ReadOnlySqlTransaction), database.agent.transaction():
        database.run("INSERT INTO t VALUES (4)")
        with connect(database.server.dsn) as other:
            write_fence.revoke_lease(other)
    assert fetch_first_value(database.agent, "SELECT array_agg(id ORDER BY id) FROM public.t") == [1, 2]


@pytest.mark.thorough
def test_substitute_role_is_used_if_the_owner_is_superuser_or_cannot_see_all_rows(database: Database) -> None:
    database.agent.execute(f"""
        CREATE TABLE public.granted (id int); GRANT ALL ON public.granted TO {APPLY_ROLE}, {OWNER};
        CREATE TABLE public.private (id int); CREATE PUBLICATION hsmx_cluster FOR TABLE public.private, public.t;
        ALTER TABLE public.t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY""")
    access.grant_apply_privileges(database.agent)
    assert [database.actor(table) for table in ("granted", "private", "t")] == [OWNER, APPLY_ROLE, APPLY_ROLE]


@pytest.mark.thorough
def test_a_deferred_trigger_runs_as_the_owner_of_its_own_table(database: Database) -> None:
    database.agent.execute("""
        CREATE ROLE other; CREATE TABLE public.theirs (id int); CREATE TABLE public.audit (who text);
        CREATE FUNCTION public.audit() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN INSERT INTO public.audit VALUES (current_user); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON public.theirs INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION public.audit();
        ALTER TABLE public.theirs OWNER TO other; ALTER TABLE public.audit OWNER TO other""")
    with owner_rights.transaction(database.agent) as owners:
        for table in ("t", "theirs"):
            owners.of(database.oid(table)).execute(sql.SQL(f"INSERT INTO public.{table} VALUES (1)"))
    assert fetch_first_value(database.agent, "SELECT array_agg(who) FROM public.audit") == ["other"]


@pytest.mark.thorough
def test_sequences_advance_after_the_owner_loses_its_privileges(database: Database) -> None:
    database.app("CREATE TABLE s (id serial PRIMARY KEY); INSERT INTO s VALUES (5000)")
    sequences = SharedSequences(database.agent, Scope((TableScope("public", "s", "shared"),)))
    assert sequences.move(database.agent) == 1
    database.app(f"INSERT INTO s VALUES (9000); GRANT ALL ON s TO {APPLY_ROLE}; REVOKE ALL ON s FROM {OWNER}")
    assert sequences.move(database.agent) == 1
    assert fetch_first_value(database.agent, "SELECT last_value FROM public.s_id_seq") > 9000


@pytest.mark.thorough
def test_an_event_trigger_is_reported_until_a_superuser_owns_its_function(database: Database) -> None:
    database.app("CREATE FUNCTION on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'")
    database.agent.execute("CREATE EVENT TRIGGER on_ddl ON ddl_command_end EXECUTE FUNCTION public.on_ddl()")
    [finding] = check_tables(database.agent, [("public", "t")])
    assert (finding.key, finding.blocking) == ("database_event_trigger", False)
    database.agent.execute(finding.remedy.partition("run: ")[2].encode())
    assert list(check_tables(database.agent, [("public", "t")])) == []


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["int", "amount"])
def test_number_of_locks_held_by_a_resync_does_not_grow_with_the_number_of_batches(
    database: Database, kind: str
) -> None:
    database.app(f"CREATE DOMAIN amount AS int; CREATE TABLE sale (price {kind} CHECK (spy('check', price) > 0))")
    locks = []
    with owner_rights.transaction(database.agent) as owners:
        for batch in (1, 2, 3):
            owner = owners.of(database.oid("sale"))
            assert copy_in.load_rows(owner, sql.Identifier("public", "sale"), ["price"], [(batch,)]) == 1
            locks.append(
                fetch_first_value(database.agent, "SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid()")
            )
    assert locks[2] == locks[1]
    assert fetch_first_value(database.agent, "SELECT array_agg(price::int) FROM public.sale") == [1, 2, 3]
