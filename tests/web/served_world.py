"""Two agents without heartbeats, behind the app's control socket."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.node.control_server import ControlServer
from flask_hsmx_cluster.settings.manager import SettingsManager

from ..unit.gateways import World, make_memory_directory, stub_link_checks
from .fake_agent import FakeAgent


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch, socket_path: Path) -> Iterator[World]:
    """Run gateway A's control server. It has no heartbeat loop, so the fake agent supplies the rest of its status."""
    stub_link_checks(monkeypatch)
    with make_memory_directory() as root:
        world = World(root)
        fake = FakeAgent()
        world.form(), fake.form()
        settings = world.a.agent.get(SettingsManager)

        def get_status() -> Any:
            status = fake.verb_status()
            settings.amend_status(status)
            return status

        monkeypatch.setattr(world.a.agent.status, "get_status", get_status)
        server = ControlServer(replace(world.a.config, control_socket=str(socket_path)), world.a.agent.control)
        server.start()
        yield world
        server.stop()
        world.close()


def unconfirmed(world: World) -> Any:
    return world.b.service.settings()["unconfirmed"]
