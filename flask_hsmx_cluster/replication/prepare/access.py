"""Database access for the peer: only from its link addresses, over TLS with pinned certificates.

The cluster manages one block at the top of ``pg_hba.conf``. The first matching line wins, so later lines cannot
override it. It only affects the cluster's roles.
"""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from psycopg import sql
from psycopg.conninfo import make_conninfo

from ...core.i18n.sentence import Sentence
from ...core.linux import file_io
from ...core.values import Address
from ...errors import RequestRefused
from ..postgres.catalog import read_shared_tables
from ..postgres.connections import CONNECT_TIMEOUT_S, NO_FILE, Connection, fetch_first_value, reload_configuration
from ..postgres.failures import DatabaseFailure, translate_errors
from ..postgres.names import AGENT_ROLE, APPLY_ROLE, PEER_ROLE, PUBLICATIONS, SCHEMA
from ..postgres.row_sql import join_identifiers
from ..postgres.server_files import read_file, resolve_server_file_path, write_file

#: The other gateway's certificate, in the data directory.
PEER_CERTIFICATE = "hsmx_cluster_peer.crt"
#: Maximum number of peer addresses: enough for two links with IPv4 and IPv6, during an address change.
MAX_ADDRESSES = 8
MAX_CERTIFICATE = 16 * 1024

_BEGIN = b"# hsmx_cluster: begin. Kept by the cluster, do not edit. It must stay at the head of this file."
_END = b"# hsmx_cluster: end."
_LOCK = 0x68736D78  # This advisory lock ("hsmx" in ASCII) lets only one session at a time change the access rules.


@dataclass(frozen=True)
class _HbaRule:
    """One line of ``pg_hba.conf``; an empty address stands for the Unix socket."""

    kind: str
    databases: tuple[str, ...]
    role: str
    address: str
    method: str

    def line(self) -> str:
        # Quoted, a name is never a keyword such as "all".
        databases = ",".join(name if self.method == "reject" else f'"{name}"' for name in self.databases)
        prefix = "" if self.address in ("", "all") else f"/{ip_address(self.address).max_prefixlen}"
        return " ".join(filter(None, (self.kind, databases, f'"{self.role}"', self.address + prefix, self.method)))


def parse_addresses(addresses: Iterable[str]) -> tuple[Address, ...]:
    """Parse unicast addresses, removing duplicates and keeping the order.

    :raises RequestRefused: an address is invalid, or there are too many.
    """
    unique: dict[Address, None] = {}
    for text in addresses:
        try:
            address = ip_address(text)
        except ValueError:
            raise RequestRefused(
                Sentence("%(text)s is not an IP address.", text=f"{text!r:.60}"),
                Sentence("Enter the addresses of the sync and backup links."),
            ) from None
        scoped = isinstance(address, IPv6Address) and (address.scope_id is not None or address.ipv4_mapped is not None)
        if scoped or address.is_unspecified or address.is_multicast or address == IPv4Address("255.255.255.255"):
            raise RequestRefused(
                Sentence("%(address)s is not a unicast address.", address=address),
                Sentence("Enter the addresses of the sync and backup links."),
            )
        unique[address] = None
        if len(unique) > MAX_ADDRESSES:
            raise RequestRefused(
                Sentence("More than %(limit)s addresses were given.", limit=MAX_ADDRESSES),
                Sentence("Enter the addresses of the sync and backup links."),
            )
    return tuple(unique)


def validate_database_name(name: str) -> str:
    """Validate that a database name is safe to write into ``pg_hba.conf``.

    :raises RequestRefused: the name is not safe.
    """
    if not re.fullmatch(r"\w[\w .$-]*", name) or len(name.encode()) > 63:
        raise RequestRefused(
            Sentence("The database name %(name)s cannot be written to pg_hba.conf safely.", name=f"{name!r:.80}"),
            Sentence("Use only letters, digits, '_', '-' and '.' in the name."),
        )
    return name


# ---- access ----


def grant_peer_access(connection: Connection, peer_addresses: Sequence[str], *, password: str = "") -> None:
    """Admit the peer to the connected database from these addresses only, and end its other sessions.

    :param password: a new password for its role; empty keeps the current one.
    :raises RequestRefused: an address, the database's name or ``pg_hba.conf`` is invalid.
    :raises DatabaseFailure: the server refused; access is unchanged.
    """
    allowed = parse_addresses(peer_addresses)
    if not allowed:
        raise RequestRefused(
            Sentence("No address of the other gateway was given."),
            Sentence("Enter the addresses of the sync and backup links."),
        )
    if password:
        set_password(connection, PEER_ROLE, password)
    write_hba_block(connection, allowed)
    _terminate_disallowed_peer_sessions(connection, allowed)


def revoke_peer_access(connection: Connection) -> None:
    """Revoke the peer's addresses and password, and end its sessions.

    :raises DatabaseFailure: the server refused.
    """
    write_hba_block(connection, ())
    with translate_errors(Sentence("The other gateway's database access cannot be revoked")):
        if fetch_first_value(connection, "SELECT 1 FROM pg_roles WHERE rolname = %s", PEER_ROLE):
            connection.execute(sql.SQL("ALTER ROLE {} PASSWORD NULL").format(sql.Identifier(PEER_ROLE)))
    _terminate_disallowed_peer_sessions(connection, ())


def read_allowed_peer_addresses(connection: Connection) -> tuple[Address, ...] | None:
    """Return the addresses that the cluster's block in ``pg_hba.conf`` admits, or None if there is no block."""
    old = _read_hba(connection)[1]
    if _BEGIN not in old:
        return None
    block, _rest = _extract_cluster_hba_block(old)
    admitted = re.findall(rf'^hostssl \S+ "{PEER_ROLE}" (\S+)/\d+ '.encode(), b"\n".join(block), re.MULTILINE)
    return tuple(ip_address(text.decode()) for text in admitted)


def write_hba_block(connection: Connection, allowed: Sequence[Address]) -> bool:
    """Write the cluster's block in ``pg_hba.conf``; return whether it changed.

    The server's parsed rules are checked before the reload. If they differ, the old file is restored.
    """
    database = validate_database_name(connection.info.dbname)
    rules = list(_build_hba_rules(database, allowed))
    with translate_errors(Sentence("pg_hba.conf cannot be changed")):
        connection.execute("SELECT pg_advisory_lock(%s)", (_LOCK,))
    try:
        path, old = _read_hba(connection)
        block, rest = _extract_cluster_hba_block(old)
        new = _format_hba_block(rules) + rest
        changed = new != old
        if changed:
            if not block and (wrong := find_hba_error(connection)):
                raise RequestRefused(
                    Sentence("pg_hba.conf has an error: %(wrong)s", wrong=wrong),
                    Sentence("Correct the file and try again."),
                )
            write_file(connection, path, new)
        if wrong := find_hba_error(connection) or _describe_rule_mismatch(connection, rules):
            if changed:
                write_file(connection, path, old)
            raise DatabaseFailure(
                Sentence("PostgreSQL does not read pg_hba.conf as intended: %(wrong)s", wrong=wrong),
                Sentence("Nothing was changed. Check the file."),
            )
        reload_configuration(connection)
        return changed
    finally:
        if not connection.closed:
            connection.execute("SELECT pg_advisory_unlock(%s)", (_LOCK,))


def restore_hba_block(connection: Connection, allowed: Sequence[Address]) -> bool:
    """Restore the cluster's block at the top of ``pg_hba.conf``; return whether that was needed."""
    path, old = _read_hba(connection)
    wanted = _format_hba_block(_build_hba_rules(validate_database_name(connection.info.dbname), allowed))
    if old.startswith(wanted):
        return False
    block = re.search(rb"^%s\n.*?^%s\n" % (re.escape(_BEGIN), re.escape(_END)), old, re.MULTILINE | re.DOTALL)
    if block:  # the block only concerns the cluster's roles, so other rules can be moved below it
        others = [line for line in block[0].splitlines(keepends=True) if b"hsmx_cluster" not in line]
        write_file(connection, path, b"".join([wanted, old[: block.start()], *others, old[block.end() :]]))
    write_hba_block(connection, allowed)
    return True


def remove_hba_block(connection: Connection) -> bool:
    """Remove the cluster's block from ``pg_hba.conf``; return whether there was one.

    :raises RequestRefused: the block has been edited.
    :raises DatabaseFailure: the server refused.
    """
    path, old = _read_hba(connection)
    block, rest = _extract_cluster_hba_block(old)
    if block:
        write_file(connection, path, rest)
        reload_configuration(connection)
    return bool(block)


def _build_hba_rules(database: str, allowed: Sequence[Address]) -> Iterator[_HbaRule]:
    # "all" does not match physical replication connections.
    every = ("all", "replication")
    yield _HbaRule("local", (database,), AGENT_ROLE, "", "scram-sha-256")
    for address in allowed:
        yield _HbaRule("hostssl", (database,), PEER_ROLE, str(address), "scram-sha-256")
    for role in (AGENT_ROLE, PEER_ROLE, APPLY_ROLE):
        yield _HbaRule("local", every, role, "", "reject")
        yield _HbaRule("host", every, role, "all", "reject")


def _format_hba_block(rules: Iterable[_HbaRule]) -> bytes:
    return b"\n".join([_BEGIN, *(rule.line().encode() for rule in rules), _END, b""])


def _read_hba(connection: Connection) -> tuple[str, bytes]:
    path = str(fetch_first_value(connection, "SHOW hba_file"))
    content = read_file(connection, path)
    if content is None:
        raise RequestRefused(
            Sentence("%(path)s does not exist.", path=path), Sentence("Check the PostgreSQL setting hba_file.")
        )
    return path, content


def _extract_cluster_hba_block(content: bytes) -> tuple[list[bytes], bytes]:
    """Return the lines of the cluster's block in ``pg_hba.conf``, including its markers, and the rest of the file."""
    lines = content.split(b"\n")
    begins, ends = ([at for at, line in enumerate(lines) if line.strip() == mark] for mark in (_BEGIN, _END))
    if not begins and not ends:
        return [], content
    if len(begins) != 1 or len(ends) != 1 or ends < begins or any(line.strip() for line in lines[: begins[0]]):
        raise RequestRefused(
            Sentence("The cluster's block in pg_hba.conf has been edited."),
            Sentence(
                "Remove the two lines that begin with '# hsmx_cluster:' and all lines between them. "
                "Then run `flask cluster database prepare` again."
            ),
        )
    return lines[begins[0] : ends[0] + 1], b"\n".join(lines[ends[0] + 1 :])


def find_hba_error(connection: Connection) -> str:
    """Return the first error in ``pg_hba.conf``; "" if there is none."""
    with translate_errors(Sentence("pg_hba.conf cannot be checked")):
        row = connection.execute(
            "SELECT line_number, error FROM pg_hba_file_rules WHERE error IS NOT NULL ORDER BY line_number"
        ).fetchone()
    return Sentence("line %(number)s: %(error)s", number=row[0], error=row[1]) if row else ""


def _describe_rule_mismatch(connection: Connection, rules: Sequence[_HbaRule]) -> str:
    # Since PostgreSQL 16 lines may come from other files too.
    order = "rule_number" if connection.info.server_version >= 160000 else "line_number"
    with translate_errors(Sentence("pg_hba.conf cannot be checked")):
        rows = connection.execute(
            "SELECT type, database, user_name, coalesce(address, ''), auth_method FROM pg_hba_file_rules "
            f"ORDER BY {order} LIMIT %s",
            (len(rules),),
        ).fetchall()
    for rule, row in zip(rules, rows, strict=False):
        if row != (rule.kind, list(rule.databases), [rule.role], rule.address, rule.method):
            return Sentence("%(line)s was read as %(row)s", line=repr(rule.line()), row=f"{row!r:.200}")
    return "" if len(rows) == len(rules) else Sentence("lines are missing")


def _terminate_disallowed_peer_sessions(connection: Connection, allowed: Sequence[Address]) -> None:
    with translate_errors(Sentence("The other gateway's database sessions cannot be ended")):
        connection.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s "
            "AND (client_addr = ANY(%s::inet[])) IS NOT TRUE",
            (PEER_ROLE, [str(address) for address in allowed]),
        )


# ---- privileges and secrets ----


def set_password(connection: Connection, role: str, password: str) -> None:
    """Set a role's password. The server and its log only see the SCRAM verifier."""
    with translate_errors(Sentence("The password of %(role)s cannot be set", role=role)), connection.transaction():
        connection.execute("SET LOCAL log_statement = 'none'")
        connection.execute("SET LOCAL log_min_duration_statement = -1")
        connection.execute("SET LOCAL log_min_error_statement = 'panic'")
        verifier = connection.pgconn.encrypt_password(password.encode(), role.encode(), b"scram-sha-256")
        connection.execute(
            sql.SQL("ALTER ROLE {} PASSWORD {}").format(sql.Identifier(role), sql.Literal(verifier.decode()))
        )


def grant_peer_privileges(connection: Connection) -> None:
    """Reset the peer's privileges in the connected database.

    The peer may read published data and the quarantine, read and delete the keys marked for a resync, and record its
    WAL position.
    """
    peer = sql.Identifier(PEER_ROLE)
    with translate_errors(Sentence("The other gateway cannot be granted read access")), connection.transaction():
        connection.execute(sql.SQL("DROP OWNED BY {}").format(peer))
        _grant_connect(connection, PEER_ROLE)
        tables = read_shared_tables(connection, PUBLICATIONS).values()
        rights = [
            (
                sql.SQL("SELECT ({})" if table.local else "SELECT").format(join_identifiers(table.columns)),
                table.identifier,
            )
            for table in tables
        ]
        if fetch_first_value(connection, "SELECT to_regclass('hsmx_cluster.followed') IS NOT NULL"):
            rights += [(sql.SQL(right).format(), sql.Identifier(SCHEMA, name)) for name, right in _PEER_GRANTS.items()]
        for right, table in rights:
            connection.execute(sql.SQL("GRANT {} ON {} TO {}").format(right, table, peer))
        types = [table.every[name].type.base for table in tables for name in table.key]
        named = connection.execute(_PEER_USAGE, {"tables": [table.oid for table in tables], "types": types}).fetchall()
        for (right,) in named:
            connection.execute(sql.SQL("GRANT {} TO {}").format(sql.SQL(right), peer))


def _grant_connect(connection: Connection, role: str) -> None:
    """Grant CONNECT explicitly, since the host may revoke it from PUBLIC."""
    connection.execute(
        sql.SQL("GRANT CONNECT ON DATABASE {} TO {}").format(
            sql.Identifier(connection.info.dbname), sql.Identifier(role)
        )
    )


def transfer_subscription_to_apply_role(connection: Connection, subscription: str) -> None:
    """Transfer a subscription to the role that may only write shared tables. Call this in the creating transaction.

    PostgreSQL 15 requires the new owner to be a superuser. The temporary promotion is never visible to other sessions.

    :raises DatabaseFailure: the role does not exist.
    """
    role = sql.Identifier(APPLY_ROLE)
    with translate_errors(Sentence("The subscription cannot be transferred to the role %(role)s", role=APPLY_ROLE)):
        grant_apply_privileges(connection)
        connection.execute(sql.SQL("ALTER ROLE {} SUPERUSER").format(role))
        connection.execute(sql.SQL("ALTER SUBSCRIPTION {} OWNER TO {}").format(sql.Identifier(subscription), role))
        connection.execute(sql.SQL("ALTER ROLE {} NOSUPERUSER").format(role))


def grant_apply_privileges(connection: Connection) -> None:
    """Grant the apply role access to shared tables, their partitions and the sequences of local columns."""
    role = sql.Identifier(APPLY_ROLE)
    publications = list(PUBLICATIONS)
    _grant_connect(connection, APPLY_ROLE)
    for is_sequence, schema, names in connection.execute(_APPLY_UNGRANTED, (publications, APPLY_ROLE)).fetchall():
        rights = "USAGE ON SEQUENCE" if is_sequence else "SELECT, INSERT, UPDATE, DELETE, TRUNCATE ON TABLE"
        relations = sql.SQL(", ").join(sql.Identifier(schema, name) for name in names)
        connection.execute(sql.SQL("GRANT USAGE ON SCHEMA {} TO {}").format(sql.Identifier(schema), role))
        connection.execute(sql.SQL("GRANT {} {} TO {}").format(sql.SQL(rights), relations, role))


def pin_certificate(connection: Connection, pem: str) -> str:
    """Store the peer's certificate in the data directory, and return the path for ``sslrootcert``.

    :raises RequestRefused: the text is not exactly one certificate.
    """
    path = resolve_server_file_path(connection, PEER_CERTIFICATE)
    content = _parse_single_certificate(pem)
    if read_file(connection, path) != content:
        write_file(connection, path, content)
    return path


# The cached file descriptors are never closed, which is harmless because certificates rarely change.
@lru_cache(maxsize=4)
def pin_certificate_for_client(pem: str) -> str:
    """Return a path to the certificate that is private to this process."""
    descriptor = file_io.create_memory_file("peer-certificate")
    os.write(descriptor, pem.encode())
    return f"/proc/self/fd/{descriptor}"


def build_peer_dsn(addresses: Sequence[str], port: int, database: str, password: str, certificate: str) -> str:
    """Return the connection string to the other gateway's database, for subscriptions and for reading.

    :param addresses: the peer's addresses in the order in which they are tried: sync link, then backup link.
    :param certificate: path that :func:`pin_certificate` returned.
    """
    hosts = parse_addresses(addresses)
    return make_conninfo(
        host=",".join(map(str, hosts)),
        port=port,
        dbname=database,
        user=PEER_ROLE,
        password=password,
        # Subscriptions ignore connect_timeout. Without tcp_user_timeout, a dead link blocks them for minutes.
        connect_timeout=CONNECT_TIMEOUT_S,
        tcp_user_timeout=CONNECT_TIMEOUT_S * 1000,
        # A waiting client sends nothing, so only keepalives detect that the peer has lost power.
        keepalives_idle=5,
        keepalives_interval=1,
        keepalives_count=3,
        sslmode="verify-ca",
        sslrootcert=certificate,
        channel_binding="require",
        sslcert=NO_FILE,
        sslkey=NO_FILE,
        sslcrl=NO_FILE,
        passfile=NO_FILE,
        gssencmode="disable",
    )


#: The peer's privileges on the cluster's tables.
_PEER_GRANTS = {
    "dirty_key": "SELECT, DELETE",
    "followed": "SELECT",
    "life": "SELECT, UPDATE (follower_lsn)",
    "local_part": "SELECT, DELETE",
    "node": "SELECT (fork_lsn, own_lsn)",
    "partition": "SELECT",
    "quarantine": "SELECT",
    "redefined": "SELECT, DELETE",
}
#: Privileges that the peer needs to reference tables and compare their keys.
_PEER_USAGE = b"""
    WITH type AS (SELECT * FROM pg_type WHERE oid = ANY(%(types)s::regtype[])
                  AND typnamespace <> 'pg_catalog'::regnamespace)
    SELECT 'USAGE ON SCHEMA ' || relnamespace::regnamespace FROM pg_class WHERE oid = ANY(%(tables)s::oid[])
    UNION SELECT 'USAGE ON SCHEMA ' || typnamespace::regnamespace FROM type
    UNION SELECT 'EXECUTE ON FUNCTION ' || oprcode::regprocedure FROM type JOIN pg_operator ON oprleft = type.oid
    WHERE oprright = oprleft AND NOT has_function_privilege('public', oprcode, 'EXECUTE')
"""
#: Tables and sequences on which the apply role still lacks privileges.
_APPLY_UNGRANTED = """
    WITH published AS (
        SELECT DISTINCT format('%%I.%%I', schemaname, tablename)::regclass AS root
        FROM pg_publication_tables WHERE pubname = ANY(%s)),
    tables AS (SELECT root AS oid FROM published UNION SELECT relid FROM published, pg_partition_tree(root)),
    wanted AS (
        SELECT oid FROM tables UNION
        SELECT d.refobjid FROM tables t JOIN pg_attrdef a ON a.adrelid = t.oid
        JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = a.oid
            AND d.refclassid = 'pg_class'::regclass)
    SELECT c.relkind = 'S', n.nspname, array_agg(c.relname::text) FROM wanted JOIN pg_class c USING (oid)
    JOIN pg_namespace n ON n.oid = c.relnamespace, (SELECT %s AS name) AS role
    WHERE CASE c.relkind WHEN 'S' THEN NOT has_sequence_privilege(role.name, c.oid, 'USAGE')
        ELSE NOT has_table_privilege(role.name, c.oid, 'TRUNCATE') END AND c.relkind IN ('r', 'p', 'S')
    GROUP BY 1, 2, c.oid::int8 / 1000  -- some at a time, because a GRANT may lock them
"""


def _parse_single_certificate(pem: str) -> bytes:
    try:
        if len(pem) > MAX_CERTIFICATE:
            raise ValueError("too large")
        (certificate,) = x509.load_pem_x509_certificates(pem.encode())
    except ValueError:
        raise RequestRefused(
            Sentence("The other gateway's certificate cannot be read."), Sentence("Pair the gateways again.")
        ) from None
    return certificate.public_bytes(Encoding.PEM)
