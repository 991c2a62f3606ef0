"""A resident service that is refreshed through its socket, at a takeover and on the passive gateway."""

import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.errors import ConfigError
from flask_hsmx_cluster.services.config import ServicesConfig, parse_service
from flask_hsmx_cluster.services.managed_services import FirmwareServices
from flask_hsmx_cluster.services.refresh_socket import request_refresh
from flask_hsmx_cluster.services.subprocesses import CommandFailed

GATE = {"name": "gate", "run": ["/bin/sleep", "3600"], "runs_on": "both"}


class Daemon(socketserver.UnixStreamServer):
    answer = b"ok\n"
    requests = 0

    def finish_request(self, request: Any, client_address: Any) -> None:
        self.requests += 1
        request.sendall(self.answer)


@pytest.fixture
def daemon(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Iterator[Daemon]:
    monkeypatch.setattr("flask_hsmx_cluster.services.managed_services.READY_TIMEOUT_S", 30.0)
    with Daemon(str(tmp_path_factory.mktemp("s") / "s"), socketserver.BaseRequestHandler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def firmware(daemon: Daemon, tmp_path: Path) -> Iterator[FirmwareServices]:
    services = FirmwareServices()
    services.configure({"owner": str(tmp_path), "services": [{**GATE, "refresh_socket": daemon.server_address}]})
    yield services
    services.configure({"services": []})


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"refresh_socket": "gate.sock"}, "absolute path"),
        ({"refresh_socket": "/" + "x" * 107}, "at most 107 bytes"),
        ({"refresh_socket": ["/run/gate"]}, "absolute path"),
        ({"refresh_socket": "/run/gate", "runs_on": "active"}, "runs on both"),
        ({"refresh_socket": "/run/gate", "refresh": ["/bin/true"]}, "exclude each other"),
    ],
)
def test_invalid_refresh_socket_is_refused(fields: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        parse_service(GATE | fields)


def test_configuration_without_a_refresh_socket_stays_readable_for_released_agents() -> None:
    assert "refresh_socket" not in ServicesConfig((parse_service(GATE),)).to_json()


def test_passive_gateway_is_ready_only_while_its_daemon_has_caught_up(
    firmware: FirmwareServices, daemon: Daemon
) -> None:
    assert not firmware.status()["proofs"][0]["holds"]
    firmware.tick(boot_time_s())
    assert firmware.status()["proofs"][0]["holds"]
    daemon.answer = b"still loading\n"
    firmware.tick(boot_time_s())
    [proof] = firmware.status()["proofs"]
    assert not proof["holds"]
    assert "still loading" in proof["text"]


def test_refresh_that_fails_at_a_takeover_is_repeated_until_it_succeeds(
    firmware: FirmwareServices, daemon: Daemon
) -> None:
    daemon.answer = b"no database\n"
    firmware.before_active()
    [alarm] = firmware.status()["alarms"]
    assert "no database" in alarm["text"]
    daemon.answer = b"ok\n"
    for _ in range(2):
        firmware.tick(boot_time_s() + 2)
    assert not firmware.status()["alarms"]
    assert daemon.requests == 2


def test_planned_failover_refreshes_the_daemon_in_advance(firmware: FirmwareServices, daemon: Daemon) -> None:
    firmware.refresh_daemons()
    assert daemon.requests == 1


def test_absent_or_silent_daemon_fails_the_refresh(tmp_path_factory: pytest.TempPathFactory) -> None:
    path = str(tmp_path_factory.mktemp("s") / "s")
    with pytest.raises(CommandFailed, match="cannot be reached"):
        request_refresh(path, 0.1, may_be_starting=True)
    with socket.create_server(path, family=socket.AF_UNIX), pytest.raises(CommandFailed, match="no answer"):
        request_refresh(path, 0.1)
