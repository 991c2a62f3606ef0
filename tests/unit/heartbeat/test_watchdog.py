"""The agent's notifications to systemd."""

import socket
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.heartbeat import watchdog


def test_systemd_is_notified_of_start_liveness_and_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(5)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        watchdog.notify(watchdog.READY)
        watchdog.notify(watchdog.ALIVE)
        watchdog.notify(watchdog.STOPPING)
        assert [systemd.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"STOPPING=1\nWATCHDOG_USEC=0"]
    watchdog.notify(watchdog.STOPPING)  # nobody listens any more
