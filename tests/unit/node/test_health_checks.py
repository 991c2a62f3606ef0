"""Health checks: the disk, and a database that answers, does not, or is none."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from flask_hsmx_cluster.core.node import health_checks


@contextmanager
def serve_one_connection(server: socket.socket, answer: bytes) -> Iterator[None]:
    """A server that answers one connection."""
    server.listen(1)

    def serve() -> None:
        connection, _ = server.accept()
        with connection:
            assert connection.recv(8) == b"\0\0\0\x08\x04\xd2\x16\x2f"
            connection.sendall(answer)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        with mock.patch.object(health_checks, "DATABASE_TIMEOUT_S", 60):
            yield
    finally:
        thread.join(5)
        server.close()


@pytest.mark.parametrize(("answer", "silent"), [(b"N", False), (b"S", False), (b"H", True), (b"", True)])
def test_database_health_probe_works_over_tcp(answer: bytes, silent: bool) -> None:
    server = socket.create_server(("127.0.0.1", 0))
    url = f"postgresql+psycopg://user:secret@127.0.0.1:{server.getsockname()[1]}/hotel"
    with serve_one_connection(server, answer):
        is_silent, description = health_checks.probe_database(url)
    assert is_silent is silent
    assert "secret" not in description


def test_database_health_probe_works_over_a_unix_socket(tmp_path: Path) -> None:
    server = socket.socket(socket.AF_UNIX)
    server.bind(str(tmp_path / ".s.PGSQL.5432"))
    with serve_one_connection(server, b"N"):
        assert health_checks.probe_database(f"postgresql+psycopg:///hotel?host={tmp_path}") == (False, "it answers")


def test_closed_database_port_fails_the_probe(tmp_path: Path) -> None:
    assert health_checks.probe_database(f"postgresql+psycopg:///hotel?host={tmp_path}")[0]
    assert health_checks.probe_database("no url at all")[0]


def test_sqlite_always_passes_the_database_probe() -> None:
    assert not health_checks.probe_database("sqlite:////tmp/x.db")[0]


def test_low_disk_space_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    low, description = health_checks.check_disk_space([str(tmp_path)])
    assert not low
    assert "MB free" in description
    monkeypatch.setattr(health_checks, "MIN_DISK_FREE", 1 << 62)
    assert health_checks.check_disk_space([str(tmp_path)])[0]


def test_disk_check_reports_the_fullest_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    free = {"/state": 900 << 20, "/database": 3 << 20}

    def disk_usage(path: str) -> SimpleNamespace:
        if path not in free:
            raise PermissionError(path)
        return SimpleNamespace(free=free[path])

    monkeypatch.setattr(health_checks.shutil, "disk_usage", disk_usage)
    assert health_checks.check_disk_space(["/state", "/database"]) == (True, "3 MB free")
    assert health_checks.check_disk_space(["/state", "/nobody/may/look"]) == (False, "900 MB free")
