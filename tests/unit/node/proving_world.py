"""Two agents that prove their readiness."""

import pytest

from flask_hsmx_cluster.core.node import readiness, state_disk

from ..gateways import World, stub_link_checks


def set_peer_role(heartbeat):
    """Tell a gateway its peer's role, as heartbeats would."""
    snapshot = heartbeat.snapshot

    def with_peer():
        status = snapshot()
        if status["peer"] is not None:
            status["peer"] |= {"role": heartbeat.other.role, "term": 1}
        return status

    heartbeat.snapshot = with_peer


def run_job(gateway, name):
    return gateway.jobs()[name][1]()


@pytest.fixture
def world(tmp_path, monkeypatch):
    stub_link_checks(monkeypatch)
    monkeypatch.setattr(readiness, "READY_TIMEOUT_S", 0.0)
    world = World(tmp_path, proofs=True)
    world.form()
    for gateway in (world.a, world.b):
        set_peer_role(gateway.heartbeat)
        run_job(gateway, state_disk.JOB)
    for gateway in (world.a, world.b):
        run_job(gateway, readiness.JOB)
    yield world
    world.close()
