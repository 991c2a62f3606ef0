"""Two agents that prove their readiness."""

import pytest

from flask_hsmx_cluster.core.node import readiness, state_disk

from ..gateways import start_formed_world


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
def world(monkeypatch):
    monkeypatch.setattr(readiness, "READY_TIMEOUT_S", 0.0)
    with start_formed_world(monkeypatch, proofs=True) as world:
        for gateway in (world.a, world.b):
            set_peer_role(gateway.heartbeat)
            run_job(gateway, state_disk.JOB)
        for gateway in (world.a, world.b):
            run_job(gateway, readiness.JOB)
        yield world
