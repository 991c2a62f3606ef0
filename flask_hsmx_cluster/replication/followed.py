"""Which table of the other gateway each shared table here follows, by their oids.

A subscription knows tables by their names. A migration may make one anew and give it the former one's name: what is
written into it before it is published again is in no slot, although commits have waited for both gateways.

What the other gateway publishes (``published``) is read before the rows are fetched, or compared: a table that is made
anew meanwhile is then found the next time.
"""

from __future__ import annotations

from collections.abc import Iterable

from psycopg import sql

from .database import Connection
from .names import APPLY_ROLE, SCHEMA
from .tables import Name, SharedTable

_NOW = """
SELECT n.nspname::text AS schema_name, c.relname::text AS table_name, c.oid AS here, p.there
FROM unnest(%s::text[], %s::text[], %s::oid[]) AS p (schema_name, table_name, there)
JOIN pg_namespace n ON n.nspname = p.schema_name JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = p.table_name
"""
#: The tables that the subscriptions follow, and of which all rows have come.
_COMPLETE = """
SELECT r.srrelid FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid
WHERE s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND s.subname IN ('hsmx_cluster', 'hsmx_cluster_bulk') AND r.srsubstate = 'r'
"""
_NOTE = f"""
INSERT INTO hsmx_cluster.followed {_NOW}
ON CONFLICT (schema_name, table_name) DO UPDATE SET here = excluded.here, there = excluded.there
"""
#: See ``distrust`` in :mod:`.event_triggers`.
_DISTRUSTED = b"""
SELECT part::text FROM hsmx_cluster.followed, hsmx_cluster.tree(here) AS part
WHERE NOT has_table_privilege(%s, part, 'SELECT')
"""
_FORGET = f"DELETE FROM hsmx_cluster.followed WHERE here NOT IN ({_COMPLETE})"
_FETCH_ANEW = f"""
INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name)
SELECT gen_random_uuid(), schema_name, table_name FROM ({_NOW}) AS now
WHERE here IN ({_COMPLETE}) AND (here, there) NOT IN (SELECT here, there FROM hsmx_cluster.followed)
RETURNING table_name
"""


def note(own: Connection, published: Iterable[SharedTable]) -> None:
    """Remember that these tables have the same rows on both gateways, but for what the subscriptions still bring."""
    own.execute(_NOTE.encode(), _arrays(published))
    for (name,) in own.execute(_DISTRUSTED, (APPLY_ROLE,)).fetchall():
        own.execute(sql.SQL("GRANT SELECT ON {} TO {}").format(sql.SQL(name), sql.Identifier(APPLY_ROLE)))


def forget_incomplete(own: Connection) -> None:
    """At a promotion: forget the tables that no subscription follows, or of which not all rows have come."""
    own.execute(_FORGET.encode())


def fetch_anew(own: Connection, published: Iterable[SharedTable]) -> list[str]:
    """On a gateway that follows: let a rejoin fetch the tables that the other one has made anew; return their names."""
    return [name for (name,) in own.execute(_FETCH_ANEW.encode(), _arrays(published))]


def never(own: Connection, peer: Connection, published: Iterable[SharedTable]) -> frozenset[Name]:
    """Return the tables that neither gateway has followed as they are now: either may lack rows of them."""
    query = "SELECT schema_name, table_name, {}, {} FROM hsmx_cluster.followed"
    known = {*own.execute(query.format("here", "there")), *peer.execute(query.format("there", "here"))}
    now = set(own.execute(_NOW.encode(), _arrays(published)))
    return frozenset((schema, name) for schema, name, _, _ in now - known)


def _arrays(published: Iterable[SharedTable]) -> tuple[list[str], list[str], list[int]]:
    tables = [each for each in published if each.schema != SCHEMA]
    return [each.schema for each in tables], [each.name for each in tables], [each.oid for each in tables]
