"""Files that the server writes are whole or unchanged, and its errors quote no value."""

import stat
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.postgres import server_files
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure, translate_errors
from flask_hsmx_cluster.replication.prepare.access import pin_certificate

from .conftest import Pair
from .default_server import PreparedServer


def test_server_file_is_replaced_atomically(tmp_path: Path) -> None:
    """The server's script receives only half of the content, as when its session is killed."""
    path = tmp_path / "file"
    path.write_text("old")
    path.chmod(0o640)
    (tmp_path / "file.hsmx_cluster").write_text("left by a crash")

    def write(sent: bytes) -> int:
        arguments = ["sh", "-euc", server_files._WRITE, "sh", str(path), sha256(b"new content").hexdigest()]
        return subprocess.run(arguments, input=sent, capture_output=True).returncode

    assert write(b"bmV3IGNv") != 0
    assert path.read_text() == "old"
    assert write(b"bmV3IGNvbnRlbnQ=") == 0
    assert path.read_text() == "new content"
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    assert list(tmp_path.iterdir()) == [path]


def test_server_files_can_be_written_read_and_removed(ready: PreparedServer) -> None:
    content = bytes(range(256)) * 500
    with ready.server.connect() as connection:
        path = server_files.resolve_server_file_path(connection, "it's a; $(touch x) file")
        assert server_files.read_file(connection, path) is None
        for each in (content, b""):
            server_files.write_file(connection, path, each)
            assert server_files.read_file(connection, path) == each == Path(path).read_bytes()
        assert stat.S_IMODE(Path(path).stat().st_mode) == 0o600
        Path(path).unlink()
        with pytest.raises(DatabaseFailure, match="cannot write /nowhere/x"):
            server_files.write_file(connection, "/nowhere/x", b"")
        for bad in ("relative", "/a\nb", ""):
            with pytest.raises(RequestRefused):
                server_files.write_file(connection, bad, b"")
        with pytest.raises(RequestRefused, match="larger"):
            server_files.write_file(connection, path, bytes(server_files.MAX_FILE_BYTES + 1))


@pytest.mark.parametrize("pem", ["", "nonsense", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"])
def test_certificate_pinning_refuses_text_that_is_not_a_certificate(ready: PreparedServer, pem: str) -> None:
    good = ready.credentials.certificate
    with ready.server.connect() as connection:
        for each in (pem, good + good, good + "x" * 20000):
            with pytest.raises(RequestRefused):
                pin_certificate(connection, each)
        path = Path(pin_certificate(connection, f"rubbish\n{good}more\n"))
    assert path.read_text() == good


def test_database_error_message_does_not_reveal_the_invalid_value(pair: Pair) -> None:
    with connect(pair.a.dsn) as connection:
        for value, kind in (
            ("2026-01-01 12:00 hunter/two", "timestamptz"),
            ("hunter'' x:", "tsquery"),
            ("hunter", "varbit"),
            ("hunter\nhunter", "uuid"),
            ("hunter", "json"),
        ):
            with pytest.raises(DatabaseFailure, match="PostgreSQL reports") as caught, translate_errors("It failed"):
                connection.execute(f"SELECT '{value}'::{kind}".encode())
            assert "hunter" not in caught.value.message
