"""Writes quarantined changes for :mod:`.reapply`, while the host's checks and the write fence stay in force.

The changes come from the WAL, so they include what the host's triggers, rules and cascading foreign keys did. Those
must not act again. ``session_replication_role = replica`` switches them off for this session alone, but with them
everything that checks. So each written row is recorded in a temporary table, the *notes*, and the checks run on
those rows:

* :mod:`.checking_triggers` calls the triggers that only check.
* :mod:`.constraint_checks` queries foreign keys and deferrable constraints, and cascades to local tables.
* The write fence checks its lease at the commit, after the replica role has ended.

``active`` is a superuser's connection to the active gateway's database. ``owners`` is a transaction on it that runs
statements with the rights of each table's owner (:mod:`..replication.postgres.owner_rights`).
"""

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import groupby
from typing import Final

from psycopg import sql

from ..replication.postgres.owner_rights import TableOwnerSession, TableOwnerTransaction
from ..replication.postgres.row_sql import join_with_commas
from ..replication.scope.scope import Scope
from . import checking_triggers, constraint_checks
from .target import TargetTable, Write, create_temp_function

_REPLICA: Final = "SET LOCAL session_replication_role = replica"
_ORIGIN: Final = "SET LOCAL session_replication_role = origin"
#: Sets up the transaction. A "copied function" is a trigger function that :mod:`.checking_triggers` has made callable.
_BEGIN: Final = f"""{_REPLICA};
SET CONSTRAINTS ALL DEFERRED;
-- As a guest's write, it is reported only when both gateways have it.
SET LOCAL synchronous_commit = on;
-- Shorter than PostgreSQL's deadlock_timeout, so that this session gives way and not a guest's.
SET LOCAL lock_timeout = '700ms';
-- Planning a check takes longer than running it.
SET LOCAL plan_cache_mode = force_generic_plan;
-- Checking a copied function would apply its settings with a superuser's rights.
SET LOCAL check_function_bodies = off;
-- The write fence then queues its check when the owners' transaction ends.
SET LOCAL hsmx_cluster.to_be_checked = 'yes'"""
#: Creates a table's notes. ``number`` orders the writes, and ``part`` is the table or partition that holds the row.
_NOTES: Final = """
CREATE TEMP TABLE {notes} (number int PRIMARY KEY, operation text, columns text[], part oid, old {row}, new {row})
ON COMMIT DROP;
GRANT SELECT, INSERT ON {notes} TO PUBLIC"""
_WRITE_SIGNATURE: Final = "(number int, operation text, columns text[], selection text, statement text) RETURNS void"
#: Makes and notes one write, between its checking triggers. ``selection`` reads the old row, and ``statement`` writes.
_WRITE: Final = """
DECLARE
    note {notes} := ROW(number, operation, columns, NULL, NULL, NULL);
    old {row};
    new {row};
    stored record;
BEGIN
    IF operation <> 'INSERT' THEN
        EXECUTE selection INTO STRICT old;
        note.old := old;
    END IF;
    IF {has_before} THEN
        BEGIN  -- Only a write tells the row's partition and defaults. It is undone, so that the triggers don't see it.
            {store}
            RAISE SQLSTATE 'HX000';
        EXCEPTION WHEN SQLSTATE 'HX000' THEN
        END;
        {before}
    END IF;
    {store}
    INSERT INTO {notes} VALUES (note.*);
    {after}
END"""
#: The part of ``_WRITE`` that runs the statement, and keeps the row as it was stored.
_STORE: Final = """
EXECUTE statement INTO STRICT stored;
note.part := stored.tableoid;
IF operation <> 'DELETE' THEN
    new := stored.new;
    note.new := new;
END IF;"""
#: Calls the deferred checking triggers for each write after number ``$1``, the last one that was checked.
_DEFERRED: Final = """
DECLARE
    note {notes};
    old {row};
    new {row};
BEGIN
    FOR note IN SELECT * FROM {notes} WHERE number > $1 ORDER BY number LOOP
        old := note.old;
        new := note.new;
        {calls}
    END LOOP;
END"""
_CHECK: Final = "#variable_conflict use_column\nBEGIN {}; END"
#: Runs a JSON array of statements in one round trip.
_RUN: Final = """
DECLARE
    statement text;
BEGIN
    FOR statement IN SELECT pg_catalog.json_array_elements_text({}) LOOP
        EXECUTE statement;
    END LOOP;
END"""
#: Selects what must be switched by ALTER TABLE during a replay. Triggers and rules that fire for replicas are disabled.
#: Temporal foreign keys and the ``native`` triggers, which no query can imitate, are enabled. Each comes with the
#: statement that switches it, and the one that switches it back.
_SWITCHED: Final = """
SELECT format('ALTER TABLE ONLY %%s %%s %%s %%I', relation::regclass, wanted, kind, name),
       format('ALTER TABLE ONLY %%s ENABLE %%s %%s %%I', relation::regclass,
              CASE enabled WHEN 'A' THEN 'ALWAYS' WHEN 'R' THEN 'REPLICA' END, kind, name)
FROM (
    SELECT ev_class, 'RULE', rulename, ev_enabled, 'DISABLE' FROM pg_rewrite WHERE ev_enabled IN ('A', 'R')
    UNION ALL
    SELECT tgrelid, 'TRIGGER', tgname, tgenabled, CASE tgenabled WHEN 'O' THEN 'ENABLE ALWAYS' ELSE 'DISABLE' END
    FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid LEFT JOIN pg_constraint c ON c.oid = tgconstraint
    WHERE pronamespace <> 'hsmx_cluster'::regnamespace AND CASE
        WHEN t.oid = ANY(%(native)s::oid[]) OR tgisinternal AND to_jsonb(c) @> '{"conperiod": true}'
        THEN tgenabled = 'O' ELSE tgenabled IN ('A', 'R') END
) AS object (relation, kind, name, enabled, wanted) WHERE relation = ANY(%(relations)s::oid[])"""


class Replay:
    """Collects writes and their checks, and runs them in few round trips, each as its table's owner."""

    def __init__(self, owners: TableOwnerTransaction) -> None:
        self._owners = owners
        #: A statement without an owner is the superuser's.
        self._script: list[tuple[TableOwnerSession | None, str]] = []
        #: Each table's checks, by the name of the function that runs them.
        self._checks: dict[TargetTable, dict[str, constraint_checks.Check]] = {}
        # The check functions that the writes since ``add_checks`` need, each with the owner who runs it.
        self._due: dict[str, TableOwnerSession] = {}
        self._written = self._checked = 0  # the numbers of the last write, and of the last checked one

    def prepare(self, target: TargetTable, scope: Scope, *, checks: bool) -> list[int]:
        """Create what a table's writes need. Return the checking triggers that PostgreSQL itself must fire."""
        active = self._owners.connection
        oid = target.table.oid
        names = {"notes": target.notes, "row": target.name}
        active.execute(_NOTES.format(**names).encode())
        calls, native = checking_triggers.build_calls(active, target.table, enabled=checks)
        before = calls["BEFORE"]
        body = _WRITE.format(**names, store=_STORE, has_before=bool(before), before=before, after=calls["AFTER"])
        create_temp_function(active, f"hsmx_write_{oid}", _WRITE_SIGNATURE, body)
        listed = list(constraint_checks.build_checks(active, target, scope))
        if calls["DEFERRED"]:
            listed.append(constraint_checks.Check(oid, _DEFERRED.format(**names, calls=calls["DEFERRED"])))
        self._checks[target] = {f"hsmx_check_{oid}_{number}": check for number, check in enumerate(listed)}
        for name, check in self._checks[target].items():
            create_temp_function(active, name, "(int) RETURNS void", _CHECK.format(check.statement))
        return native

    def add(self, target: TargetTable, write: Write) -> None:
        self._written += 1
        self._script.append((self._owners.of(target.table.oid, target.search_path), target.call(self._written, write)))
        for name, check in self._checks[target].items():
            if check.concerns(write):
                owner = self._owners.of(check.table, target.search_path)
                if check.cascades:  # In the origin role, the local table's own triggers and cascades follow.
                    call = f"SELECT pg_temp.{name}({self._written - 1})"
                    self._script += [(None, _ORIGIN), (owner, call), (None, _REPLICA)]
                else:
                    self._due[name] = owner

    def add_checks(self) -> None:
        """Check the writes since the last call, as their original commit did."""
        self._script += [(owner, f"SELECT pg_temp.{name}({self._checked})") for name, owner in self._due.items()]
        self._due.clear()
        self._checked = self._written

    def run(self) -> None:
        active = self._owners.connection
        for owner, steps in groupby(self._script, key=lambda step: step[0]):
            statements = [statement for _, statement in steps]
            if owner:
                block = sql.SQL(_RUN).format(json.dumps(statements, ensure_ascii=False))
                owner.execute(sql.SQL("DO {}").format(block.as_string(active)))
            else:
                active.execute(";".join(statements).encode())
        self._script.clear()


@contextmanager
def replay_mode(
    owners: TableOwnerTransaction, targets: Iterable[TargetTable], scope: Scope, *, checks: bool
) -> Iterator[Replay]:
    """Replay changes to these tables in the owners' transaction. The last checks run when the block ends.

    :param checks: whether the host's triggers that only check are called.
    """
    active = owners.connection
    targets = list(targets)
    active.execute(_BEGIN)
    # This lock keeps other sessions from changing the tables' triggers and constraints.
    active.execute(sql.SQL("LOCK {} IN ROW EXCLUSIVE MODE").format(join_with_commas(t.table.only for t in targets)))
    constraint_checks.create_functions(active)
    replay = Replay(owners)
    native = [trigger for target in targets for trigger in replay.prepare(target, scope, checks=checks)]
    relations = [relation.oid for target in targets for relation in target.table.relations]
    switched = active.execute(_SWITCHED, {"native": native, "relations": relations}).fetchall()
    for statement, _ in switched:  # These rare cases block the table's other writers until the commit.
        active.execute(statement)
    yield replay
    replay.add_checks()
    replay.run()
    owners.check_deferred_constraints()
    for _, statement in switched:
        active.execute(statement)
    active.execute(_ORIGIN)
