"""Access to the files of the PostgreSQL server.

Only the server's account may write them. They are therefore accessed through a superuser connection, and the caller
needs no file permissions.
"""

import posixpath
import shlex
from hashlib import sha256

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...errors import RequestRefused
from .connections import Connection, fetch_first_value
from .failures import translate_errors

#: Largest file that is read or written, in bytes.
MAX_FILE_BYTES = 1024 * 1024
# This script writes a file. It verifies a checksum first, because a killed server truncates the input.
_WRITE = """
umask 077
target=$(readlink -f -- "$1")
new=$target.hsmx_cluster
rm -f -- "$new"
trap 'rm -f -- "$new"' EXIT
base64 -d >"$new"
[ "$(sha256sum <"$new" | cut -c 1-64)" = "$2" ]
if [ -e "$target" ]; then chmod --reference="$target" -- "$new"; fi
sync -- "$new"
mv -f -- "$new" "$target"
sync -- "$(dirname -- "$target")"
"""


def read_file(connection: Connection, path: str) -> bytes | None:
    """Read a file on the server, or None if it does not exist.

    :raises DatabaseFailure: the server may not read it.
    :raises RequestRefused: it is larger than :data:`MAX_FILE_BYTES`.
    """
    with translate_errors(Sentence("PostgreSQL cannot read %(path)s", path=path)):
        content = fetch_first_value(connection, "SELECT pg_read_binary_file(%s, 0, %s, true)", path, MAX_FILE_BYTES + 1)
    if content is None:
        return None
    if len(content) > MAX_FILE_BYTES:
        raise RequestRefused(
            Sentence("%(path)s is larger than %(limit)s bytes.", path=path, limit=MAX_FILE_BYTES),
            Sentence("Check the file's content."),
        )
    return bytes(content)


def write_file(connection: Connection, path: str, content: bytes) -> None:
    """Replace a file on the server atomically. A new file is only readable by the server's account.

    The content may be a private key, so it is never part of a statement, which could be logged.

    :param path: the file's absolute path. For a symlink, the target is replaced.
    :raises DatabaseFailure: the write failed; the old file is unchanged.
    :raises RequestRefused: the path is invalid, or the content is too large.
    """
    if not path.startswith("/") or not path.isprintable():
        raise RequestRefused(
            Sentence("%(path)s is not an absolute path.", path=f"{path!r:.100}"),
            Sentence("Check PostgreSQL's settings."),
        )
    if len(content) > MAX_FILE_BYTES:
        raise RequestRefused(
            Sentence("%(path)s would be larger than %(limit)s bytes.", path=path, limit=MAX_FILE_BYTES),
            Sentence("Check the file's content."),
        )
    program = shlex.join(["sh", "-euc", _WRITE, "sh", path, sha256(content).hexdigest()])
    with translate_errors(Sentence("PostgreSQL cannot write %(path)s", path=path)), connection.transaction():
        connection.execute("CREATE TEMPORARY TABLE hsmx_cluster_file (content bytea) ON COMMIT DROP")
        with connection.cursor() as cursor:
            with cursor.copy("COPY pg_temp.hsmx_cluster_file FROM STDIN") as copy:
                copy.write_row((content,))
            cursor.execute(
                sql.SQL(
                    "COPY (SELECT translate(encode(content, 'base64'), E'\\n', '') FROM pg_temp.hsmx_cluster_file) "
                    "TO PROGRAM {}"
                ).format(sql.Literal(program))
            )


def remove_file(connection: Connection, path: str) -> bool:
    """Remove a file on the server; return whether it existed.

    :raises DatabaseFailure: the removal failed.
    """
    if read_file(connection, path) is None:
        return False
    # The program must consume its input, or PostgreSQL may get a broken pipe.
    program = shlex.join(["sh", "-euc", 'cat >/dev/null; rm -- "$1"', "sh", path])
    with translate_errors(Sentence("PostgreSQL cannot remove %(path)s", path=path)):
        connection.execute(sql.SQL("COPY (SELECT) TO PROGRAM {}").format(sql.Literal(program)))
    return True


def resolve_server_file_path(connection: Connection, name: str) -> str:
    """Return the absolute path of a file on the server. A relative name refers to PostgreSQL's data directory."""
    return posixpath.join(str(fetch_first_value(connection, "SHOW data_directory")), name)


def file_exists(connection: Connection, name: str) -> bool:
    """Return whether a file exists on the server. A relative name refers to PostgreSQL's data directory."""
    return fetch_first_value(connection, "SELECT size FROM pg_stat_file(%s, true)", name) is not None
