"""Writes a backup: an archive in ``pg_dump``'s custom format, without the cluster's objects.

``pg_dump`` has no option that leaves out a trigger or a grant, and ``pg_restore`` cannot write an archive. So those
entries are taken out of the table of contents as it passes by. An archive that was written to a pipe has no offsets,
so the rows behind it are copied as they are.

A *note* is appended to the header's field for ``pg_dump``'s version: a checksum of all that follows, the node ids,
and the shared tables. ``pg_restore`` prints it in a comment, from which :mod:`.script` takes those.
"""

import hashlib
import re
import shutil
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

from ..core.linux import file_io
from ..errors import RequestRefused
from ..replication.postgres.connections import Connection, fetch_first_value
from ..replication.scope.scope import Scope
from .contents import choose_contents
from .lock_conflicts import LockConflict, cancel_on_lock_conflict
from .login import Login, Member
from .script import format_shared_tables

_OPTIONS: Final = ("--format=custom", "--exclude-schema=hsmx_cluster|hsmx_cluster_aside*", "--no-subscriptions")
#: The kinds of objects that the cluster has outside its schemas, and how their names begin.
_KINDS: Final = (b"TRIGGER", b"EVENT TRIGGER", b"PUBLICATION", b"PUBLICATION TABLE")
_NAME: Final = re.compile(rb"(^| )(zz_)?hsmx_cluster(_| |$)")
#: What the cluster adds to the host's objects: grants to its roles, and its schema on a function's search path.
_ADDITIONS: Final = re.compile(
    rb"^GRANT .* TO hsmx_cluster_(agent|apply|peer);\n|(?<='pg_temp'), 'hsmx_cluster'$", re.MULTILINE
)
_NOTE: Final = re.compile(rb"; sha256 (?P<checksum>\w{64}); gateway (?P<node>\w*); peer (?P<peer>\w*);")
#: A newly shared table is empty on the passive gateway until it is copied.
_IS_COPYING: Final = """
SELECT copying OR EXISTS (SELECT FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid
    WHERE subenabled AND subname ^@ 'hsmx_cluster' AND srsubstate IN ('i', 'd')) FROM hsmx_cluster.node"""
#: Selects the apply workers' process ids: 0 for a missing or blocked one, and none if no changes are expected. A
#: gateway without subscriptions was the last active one, so it expects changes only while its agent runs.
_WORKERS: Final = """
SELECT ARRAY(SELECT CASE WHEN cardinality(pg_blocking_pids(pid)) = 0 THEN pid ELSE 0 END
    FROM (SELECT) AS one LEFT JOIN pg_stat_subscription ON subname ^@ 'hsmx_cluster' AND relid IS NULL
    WHERE NOT hsmx_cluster.leased() AND (subname IS NOT NULL
        OR EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'hsmx_cluster agent')) ORDER BY 1)"""
#: A failing apply worker exits quickly. So the process ids must be equal in two samples, this many seconds apart.
LOOK_INTERVAL_S: Final = 1.0
LOOKS: Final = 10
#: How often a dump is attempted, if it is aborted because it blocks replication.
ATTEMPTS: Final = 10
_NO_CHECKSUM: Final = b"0" * 64
#: The note's checksum and node ids are within this many bytes.
_HEADER_BYTES: Final = 1024
_CHUNK_BYTES: Final = 64 * 1024


def write_backup(login: Login, path: Path, declared: Scope, force: bool = False) -> list[str]:
    """Write a backup that only this user can read. An existing file stays until the new one is complete.

    :param declared: what counts as shared on a gateway without a peer.
    :param force: accept rows that may be old.
    :return: sentences about what is left out.
    :raises RequestRefused: ``pg_dump`` has failed, or this gateway lacks rows of the active one.
    :raises OSError: the file cannot be written.
    """
    path = path.resolve()
    if path.exists() and not path.is_file():
        raise RequestRefused(f"{path} is not a regular file.", "Name the file that the backup is to be written to.")
    with file_io.open_replacement(path) as file:
        return _write_undisturbed(login, file, declared, force)


def send_backup(login: Login, pipe: IO[bytes], declared: Scope, force: bool = False) -> tuple[int, list[str]]:
    """Write a backup to a pipe, and also return its size. It is completed first, so a slow reader locks no table."""
    with tempfile.TemporaryFile() as file:
        notes = _write_undisturbed(login, file, declared, force)
        file.seek(0)
        shutil.copyfileobj(file, pipe)
        return file.tell(), notes


def _write_undisturbed(login: Login, file: IO[bytes], declared: Scope, force: bool) -> list[str]:
    for _ in range(ATTEMPTS):
        with suppress(LockConflict):
            return _write_archive(login, file, declared, force)
        file.seek(0)
        file.truncate()
    raise RequestRefused(
        f"The backup has given way to replication {ATTEMPTS} times, which needs a table for itself at each TRUNCATE.",
        "Take the backup on the active gateway.",
    )


def _write_archive(login: Login, file: IO[bytes], declared: Scope, force: bool) -> list[str]:
    member = login.read_member()
    if member.node_id and fetch_first_value(login.connection, _IS_COPYING):
        raise RequestRefused("This gateway is still copying the shared rows.", "Take the backup on the active gateway.")
    if member.peer_id and not force and not _has_present_rows(login.connection):
        raise RequestRefused(
            "This gateway does not receive the other gateway's changes, so its rows may be old.",
            "Take the backup on the other gateway, or add --force. `flask cluster status` says what has stopped.",
        )
    contents = choose_contents(login.connection, Scope(()) if member.peer_id else declared)
    note = b"; sha256 %s; gateway %s; peer %s;" % (_NO_CHECKSUM, member.node_id.encode(), member.peer_id.encode())
    note += format_shared_tables(contents.shared)
    with cancel_on_lock_conflict(login), login.dump(*_OPTIONS, *contents.options) as dump:
        before, _, after = _Rewriter(dump).rewrite_head(note).partition(_NO_CHECKSUM)
        file.write(before + _NO_CHECKSUM + after)
        checksum = hashlib.sha256(after)
        while chunk := dump.read(_CHUNK_BYTES):
            file.write(chunk)
            checksum.update(chunk)
        file.seek(len(before))
        file.write(checksum.hexdigest().encode())
    return contents.notes


def _has_present_rows(connection: Connection) -> bool:
    before = None
    for _ in range(LOOKS):
        workers = fetch_first_value(connection, _WORKERS)
        if not workers or (workers == before and all(workers)):
            return True
        before = workers
        time.sleep(LOOK_INTERVAL_S)
    return False


def verify_backup(file: IO[bytes]) -> Member | None:
    """Check a backup's checksum, and return where it was taken. An archive from plain ``pg_dump`` has neither.

    :raises RequestRefused: the file is damaged.
    :raises OSError: the file cannot be read.
    """
    note = _NOTE.search(file.read(_HEADER_BYTES))
    if note is None:
        return None
    file.seek(note.end("checksum"))
    checksum = hashlib.sha256()
    while chunk := file.read(_CHUNK_BYTES):
        checksum.update(chunk)
    if checksum.hexdigest().encode() != note["checksum"]:
        raise RequestRefused(
            "The backup is cut off or damaged: its checksum is wrong.", "Nothing was changed. Use another backup."
        )
    return Member(note["node"].decode(), note["peer"].decode())


class _Rewriter:
    """Reads the header and the table of contents from the start of an archive."""

    def __init__(self, dump: IO[bytes]) -> None:
        self._dump = dump
        self._start = self._read(11)
        self._version = tuple(self._start[5:7])
        self._number_bytes = 1 + self._start[8]  # a sign comes first
        self._offset_bytes = 1 + self._start[9]

    def rewrite_head(self, note: bytes) -> bytes:
        """Return the header with a note, and the table of contents without the cluster's objects."""
        compression = self._read(1 if self._version >= (1, 15) else self._number_bytes)
        date = self._read(7 * self._number_bytes)
        database, server, program = self._read_texts(3)
        entries = [entry for _ in range(self._read_number()) if (entry := self._rewrite_entry())]
        names = self._encode_texts(database, server, (program or b"") + note)
        return b"".join((self._start, compression, date, names, self._encode_number(len(entries)), *entries))

    def _rewrite_entry(self) -> bytes | None:
        numbers = self._read(2 * self._number_bytes)
        catalog, oid, name, kind = self._read_texts(4)
        section = self._read(self._number_bytes)
        definition, *others = self._read_texts(6)
        relation_kind = self._read(self._number_bytes if self._version >= (1, 16) else 0)
        owner, with_oids = self._read_texts(2)
        if with_oids != b"false":  # it never has another value, so the fields are not where they were expected
            raise RequestRefused(
                "This version of pg_dump writes a format that the cluster does not know.",
                "Upgrade flask-hsmx-cluster. Until then, use `pg_dump --format=custom`.",
            )
        dependencies = list(iter(self._read_text, None))
        offset = self._read(self._offset_bytes)
        if kind in _KINDS and _NAME.search(name or b""):
            return None
        return b"".join(
            (
                numbers + self._encode_texts(catalog, oid, name, kind),
                section + self._encode_texts(definition and _ADDITIONS.sub(b"", definition), *others),
                relation_kind + self._encode_texts(owner, with_oids, *dependencies, None),
                offset,
            )
        )

    def _read(self, size: int) -> bytes:
        data = self._dump.read(size)
        if len(data) < size:
            raise EOFError
        return data

    def _read_number(self) -> int:
        data = self._read(self._number_bytes)
        return int.from_bytes(data[1:], "little") * (-1 if data[0] else 1)

    def _read_text(self) -> bytes | None:
        size = self._read_number()
        return None if size < 0 else self._read(size)

    def _read_texts(self, count: int) -> list[bytes | None]:
        return [self._read_text() for _ in range(count)]

    def _encode_number(self, number: int) -> bytes:
        return bytes([number < 0]) + abs(number).to_bytes(self._number_bytes - 1, "little")

    def _encode_texts(self, *texts: bytes | None) -> bytes:
        return b"".join(self._encode_number(-1 if text is None else len(text)) + (text or b"") for text in texts)
