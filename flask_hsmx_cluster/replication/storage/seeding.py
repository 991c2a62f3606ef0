"""Lets an app insert its default rows (*seeding*) on a passive gateway, provided that they exist already.

The write fence's trigger runs before a statement, and cannot know whether it will change a row. A row-level trigger
would know, but costs the active gateway 6 to 13 % more instructions in each small transaction. So the fence
provisionally admits a conditional statement, such as ``INSERT ... ON CONFLICT``, and refuses the commit if the
session's count of changed rows has grown.

Other statements are refused at once, also an UPDATE or DELETE by key, as an ORM writes it. They nearly always change
rows, which would stay locked against the apply worker until the commit.
"""

from typing import Final

from ..postgres.connections import Connection

#: Matches conditional inserts, which the write fence lets start. A false match only delays the refusal until commit.
_CONDITIONAL: Final = r"\minsert\s+into\M.*\m(conflict|where|except)\M|\mmerge\s+into\M"
#: Matches an UPDATE or a DELETE up to any word in its WHERE clause.
#: The write fence also lets such a statement start if its condition names columns, but no key column.
#: A column is required, because programs use ``WHERE false`` to test whether they may write.
_SEARCHING: Final = r"\m(update\M.*\mset|delete\s+from)\M.*\mwhere\M(.*\W)?"

# This table is created outside the versioned schema migrations, so that a downgrade stays possible.
_OBJECTS: Final = f"""
-- A row exists only to queue the check at the commit.
CREATE UNLOGGED TABLE IF NOT EXISTS hsmx_cluster.seeding_check (name text, relations oid[], changes bigint);

-- The rows that this session has changed in these tables. The count never falls within a transaction.
CREATE OR REPLACE FUNCTION hsmx_cluster.count_changes(relations oid[]) RETURNS bigint VOLATILE
RETURN (SELECT sum(pg_stat_get_xact_tuples_inserted(relation) + pg_stat_get_xact_tuples_updated(relation)
                   + pg_stat_get_xact_tuples_deleted(relation)) FROM unnest(relations) AS relation);

CREATE OR REPLACE FUNCTION hsmx_cluster.check_seeding() RETURNS trigger
LANGUAGE plpgsql SECURITY INVOKER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF hsmx_cluster.count_changes(NEW.relations) IS DISTINCT FROM NEW.changes THEN
        PERFORM hsmx_cluster.refuse(NEW.name);
    END IF;
    RETURN NULL;
END
$$;

CREATE OR REPLACE FUNCTION hsmx_cluster.is_conditional(statement text, target oid) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN statement ~* '{_CONDITIONAL}' OR statement ~* '{_SEARCHING}' AND (
        SELECT count(*) > 0 AND count(*) FILTER (WHERE attnum = ANY (hsmx_cluster.key_of(target))) = 0
        FROM pg_attribute WHERE attrelid = target AND attnum > 0
            AND hsmx_cluster.mentions(statement, attname, '{_SEARCHING}'));
END
$$;

-- Returns whether the present statement may run on trial, and then queues the check.
CREATE OR REPLACE FUNCTION hsmx_cluster.admit_seeding(target oid, target_name text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    statement text;
    family oid[];
BEGIN
    GET DIAGNOSTICS statement = PG_CONTEXT;  -- it has the text of a statement in a function
    -- The words of a stack frame, such as "line", must not count as columns.
    statement := concat(current_query(), ' ', regexp_replace(statement, '^.*PL/pgSQL .*$', '', 'gn'));
    IF NOT current_setting('track_counts')::boolean OR NOT hsmx_cluster.is_conditional(statement, target)
        OR NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'hsmx_cluster.seeding_check'::regclass
                       AND tgname = 'after_seeding' AND tgenabled IN ('O', 'A'))
    THEN
        RETURN false;
    END IF;
    IF hsmx_cluster.migrating() THEN
        RETURN false;  -- it may write without the lease
    END IF;
    family := ARRAY(
        WITH RECURSIVE heirs (relation) AS (
            SELECT target UNION SELECT inhrelid FROM pg_inherits JOIN heirs ON inhparent = relation)
        TABLE heirs);
    SET CONSTRAINTS hsmx_cluster.after_seeding DEFERRED;  -- an immediate check would precede the statement
    INSERT INTO hsmx_cluster.seeding_check VALUES (target_name, family, hsmx_cluster.count_changes(family));
    DELETE FROM hsmx_cluster.seeding_check;
    -- A migration's step may find rows on the active gateway. It counts as skipped here, as under may_write().
    PERFORM set_config('hsmx_cluster.asked', 'yes', true);
    RETURN true;
END
$$;
"""
_HAS_TRIGGER: Final = b"SELECT FROM pg_trigger WHERE tgrelid = 'hsmx_cluster.seeding_check'::regclass"
_TRIGGER: Final = b"""
CREATE CONSTRAINT TRIGGER after_seeding AFTER INSERT ON hsmx_cluster.seeding_check
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hsmx_cluster.check_seeding()"""


def install(connection: Connection) -> None:
    """Create or update the seeding functions that the write fence calls. They are dropped with the cluster's schema."""
    connection.execute(_OBJECTS.encode())
    if not connection.execute(_HAS_TRIGGER).rowcount:
        connection.execute(_TRIGGER)
