"""Opens a dump in any of ``pg_dump``'s formats as an SQL script, for :mod:`.restore`.

The format is recognised by the file's content, not by its name.
"""

import gzip
import os
import re
import shutil
import sys
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Final, cast

from ..errors import RequestRefused
from .archive import verify_backup
from .login import Login, Member

#: What precedes a custom archive is skipped: an app may have printed lines before ``backup -`` began.
_FORMAT: Final = re.compile(
    rb"\A(?P<gzip>\x1f\x8b)|\A(?P<tar>toc\.dat\0)"
    rb"|\A[^\0]*?(?:(?P<custom>PGDMP\x01)|(?P<plain>-- PostgreSQL database dump\r*\n))"
)
_GZIP: Final = b"\x1f\x8b"
#: Containers that the user must unpack first: their magic bytes, their description, and the command for it.
_WRAPPINGS: Final = (
    (_GZIP, "compressed twice with gzip", "gzip -dc FILE >DUMP"),
    (rb"\x28\xb5\x2f\xfd|\x50\x2a\x4d\x18", "compressed with zstd", "zstd -dc FILE >DUMP"),
    (rb"\xfd7zXZ|\x5d\0\0", "compressed with xz", "xz -dc FILE >DUMP"),
    (rb"BZh", "compressed with bzip2", "bzip2 -dc FILE >DUMP"),
    (rb"\x04\x22\x4d\x18", "compressed with lz4", "lz4 -dc FILE >DUMP"),
    (rb"PK\x03\x04", "a zip archive", "unzip FILE"),
    (rb"7z\xbc\xaf", "a 7z archive", "7z x FILE"),
    (rb"(?s)(?!toc\.dat\0).{256}\0ustar", "a tar archive that pg_dump has not written", "tar -xf FILE"),
    (rb"\xff\xfe|\xfe\xff|-\0-\0", "in the encoding UTF-16", "iconv -f UTF-16 -t UTF-8 FILE >DUMP"),
)
_HEAD_BYTES: Final = 1024 * 1024
_END_OF_TAR: Final = bytes(1024)
_END_OF_DATA_FILE: Final = b"\n\n"


@contextmanager
def open_script(login: Login, path: Path | None) -> Iterator[tuple[IO[bytes], Member | None]]:
    """Yield a dump's script, and the gateway on which ``backup`` wrote it. The block must read the whole script.

    :param path: a file, a pipe or a directory. None is the standard input.
    :raises RequestRefused: it is no dump, or is damaged.
    :raises OSError: it cannot be read.
    """
    try:
        with ExitStack() as stack:
            if path and path.is_dir():
                _require_whole_data_files(path)
                yield stack.enter_context(login.run("pg_restore", "--file=-", str(path.absolute()))), None
            else:
                yield _open_file(login, stack.enter_context(path.open("rb")) if path else sys.stdin.buffer, stack)
    except EOFError, gzip.BadGzipFile, zlib.error:
        raise RequestRefused("The dump is cut off or damaged.", "Nothing was changed. Use another backup.") from None


def _open_file(login: Login, file: IO[bytes], stack: ExitStack) -> tuple[IO[bytes], Member | None]:
    is_gzipped = isinstance(file, gzip.GzipFile)
    head = file.read(_HEAD_BYTES)
    if is_gzipped or not head.startswith(_GZIP):
        _refuse_wrapping(head)
    match = _FORMAT.match(head)
    if match is None:
        raise RequestRefused(
            "The file is not a dump of PostgreSQL." if head else "The file is empty.",
            "Nothing was changed. Use what `backup` or pg_dump has written, as it is or gzipped.",
        )
    kind = str(match.lastgroup)
    is_archive = kind in ("custom", "tar")
    # pg_restore needs a real file that begins with the archive.
    if not file.seekable() or (is_archive and (is_gzipped or match.start(kind))):
        copy = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        copy.write(head[match.start(kind) :])
        shutil.copyfileobj(file, copy)
        file = copy
    file.seek(0)
    if kind == "gzip":
        return _open_file(login, stack.enter_context(_unzip(file)), stack)
    if kind == "plain":
        return file, None
    if kind == "tar":
        _require_ending(file, _END_OF_TAR)
    origin = verify_backup(file) if kind == "custom" else None
    os.lseek(file.fileno(), 0, os.SEEK_SET)  # seek() may move only within Python's buffer
    return stack.enter_context(login.run("pg_restore", f"--format={kind}", "--file=-", given=file)), origin


def _refuse_wrapping(head: bytes) -> None:
    for start, what, command in _WRAPPINGS:
        if re.match(start, head):
            raise RequestRefused(f"The file is {what}.", f"Nothing was changed. Unpack it first: {command}")


def _require_whole_data_files(directory: Path) -> None:
    """Raise EOFError if a table's file is cut off. ``pg_restore`` would print it, and go on with the next table."""
    for path in directory.glob("[0-9]*.dat*"):
        with path.open("rb") as file:
            if path.suffix == ".gz":
                _require_ending(_unzip(file), _END_OF_DATA_FILE)
            elif path.suffix == ".dat":
                _require_ending(file, _END_OF_DATA_FILE)


def _require_ending(file: IO[bytes], ending: bytes) -> None:
    tail = b""
    while chunk := file.read(_HEAD_BYTES):
        tail = (tail + chunk)[-len(ending) :]
    if tail != ending:
        raise EOFError


def _unzip(file: IO[bytes]) -> IO[bytes]:
    return cast("IO[bytes]", gzip.GzipFile(fileobj=file, mode="rb"))
