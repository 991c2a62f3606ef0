"""Gives the database a fingerprint and an id, by which :mod:`..failover.continuity` detects its replacement.

The fingerprint is made of the server's system identifier and of oids, and is stored in a table. A dump or a major
upgrade copies that row into a database with another fingerprint, so the two no longer match.
"""

import secrets
from typing import Final

from .connections import Connection, fetch_first_value
from .names import PUBLICATIONS, SCHEMA

#: SQL for a fingerprint that changes when the server, the database or the cluster's schema is recreated.
#: A restart or a disk copy does not change the fingerprint.
_FINGERPRINT: Final = """(SELECT concat_ws('/', system_identifier, oid, to_regclass('hsmx_cluster.node')::oid)
    FROM pg_control_system(), pg_database WHERE datname = current_database())"""
_IS_COPY: Final = f"NOT EXISTS (SELECT FROM hsmx_cluster.identity WHERE fingerprint = {_FINGERPRINT})"
#: The statements that make a database writable which was loaded from a plain ``pg_dump``.
REMOVE_FROM_COPY: Final = f"DROP SCHEMA {SCHEMA} CASCADE; DROP PUBLICATION IF EXISTS {', '.join(PUBLICATIONS)};"
# The identity record is created outside the versioned schema upgrades, so that a downgrade stays possible.
_INSTALL: Final = f"""
CREATE TABLE IF NOT EXISTS hsmx_cluster.identity (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    fingerprint text NOT NULL,
    -- Reported to the other gateway in place of the server's system identifier; null until the database has moved.
    system text);
INSERT INTO hsmx_cluster.identity (fingerprint) VALUES ({_FINGERPRINT}) ON CONFLICT DO NOTHING;

-- pg_upgradecluster creates the write fence first and loads the rows afterwards. The fence lets a superuser do that,
-- until the agent has recorded the new database.
CREATE OR REPLACE FUNCTION hsmx_cluster.being_restored() RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT (SELECT rolsuper FROM pg_roles WHERE rolname = session_user) THEN
        RETURN false;
    END IF;
    RETURN {_IS_COPY};
END
$$;

-- Returns the hint of a refusal. The usual one cannot help in a database that no agent has recorded.
CREATE OR REPLACE FUNCTION hsmx_cluster.choose_hint(usual text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF {_IS_COPY} THEN
        RETURN 'This database is a copy of a gateway''s. Only if it is outside a cluster, make it writable as a '
            'superuser: {REMOVE_FROM_COPY}';
    END IF;
    RETURN usual;
END
$$;

-- A dump keeps a regclass pointing at its table, unlike an oid.
DO $$ BEGIN
    IF (SELECT atttypid = 'oid'::regtype FROM pg_attribute
        WHERE attrelid = 'hsmx_cluster.identified'::regclass AND attname = 'relation')
    THEN
        ALTER TABLE hsmx_cluster.identified ALTER relation TYPE regclass;
    END IF;
END $$
"""


def install_identity_record(connection: Connection) -> None:
    """Create the record of the database's identity, unless it exists."""
    connection.execute(_INSTALL.encode())


def read_fingerprint(connection: Connection) -> str:
    """Return the fingerprint of the connected database."""
    return str(fetch_first_value(connection, f"SELECT {_FINGERPRINT}"))


def read_recorded_fingerprint(connection: Connection) -> str:
    """Return the database fingerprint that was stored earlier, or an empty string if none is stored."""
    return _read_identity_record(connection, "fingerprint")


def read_system_id(connection: Connection) -> str:
    """Return the numeric id by which the peer knows this database. WAL positions are valid only with the same id."""
    own = "SELECT system_identifier::text FROM pg_control_system()"
    return _read_identity_record(connection, "system") or str(fetch_first_value(connection, own))


def renew_identity(connection: Connection) -> None:
    """Give a replaced database a new id, because servers from one image share their system identifier."""
    update = f"UPDATE hsmx_cluster.identity SET fingerprint = {_FINGERPRINT}, system = %s"
    connection.execute(update.encode(), (str(secrets.randbits(63)),))


def _read_identity_record(connection: Connection, column: str) -> str:
    if not fetch_first_value(connection, "SELECT to_regclass('hsmx_cluster.identity')"):
        return ""
    return str(fetch_first_value(connection, f"SELECT {column} FROM hsmx_cluster.identity") or "")
