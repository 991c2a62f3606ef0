"""Two agents without heartbeats, behind the app's control socket."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.node.control_server import ControlServer
from flask_hsmx_cluster.settings.manager import SettingsManager

from ..unit.gateways import World, start_formed_world
from .real_agent import borrow, form_pair


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch, socket_path: Path) -> Iterator[World]:
    """Run gateway A's control server. It has no heartbeat loop, so another pair supplies the rest of its status."""
    with start_formed_world(monkeypatch) as world, borrow(form_pair) as simulated:
        rest = simulated.status()
        settings = world.a.agent.get(SettingsManager)

        def get_status() -> Any:
            status = dict(rest)
            settings.amend_status(status)
            return status

        monkeypatch.setattr(world.a.agent.status, "get_status", get_status)
        server = ControlServer(replace(world.a.config, control_socket=str(socket_path)), world.a.agent.control)
        server.start()
        yield world
        server.stop()


def unconfirmed(world: World) -> Any:
    return world.b.service.settings()["unconfirmed"]
