"""Two agents with stand-ins for their databases."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from flask_hsmx_cluster.errors import ClusterError, Finding
from flask_hsmx_cluster.replication.config import CREDENTIALS
from flask_hsmx_cluster.replication.in_agent.follower import FollowerControl
from flask_hsmx_cluster.replication.prepare import preflight
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.scope.table_schema import ColumnLayout, Layout
from tests.unit.gateways import World, make_memory_directory, stub_link_checks

from .fakes import FakeWorker

MB = 1_000_000
VOUCHER = Layout("public.voucher", (ColumnLayout("id", "bigint", required=True), ColumnLayout("code", "text")), ("id",))
SCOPE = Scope((TableScope("public", "voucher", "shared"), TableScope("public", "log", "bulk")))


class Database(FakeWorker):
    """Stands for one gateway's replicator and its database."""

    def __init__(self, number: int) -> None:
        self.shared = False
        self.scope = SCOPE.to_json()
        self.system = str(7000 + number)
        self.version = 150012
        self.free_bytes: int | None = 10_000 * MB
        self.shared_bytes = 100 * MB
        self.findings: list[Finding] = []
        self.layout: Layout | None = VOUCHER
        self.refusal: ClusterError | None = None
        self.asked: list[str] = []

    def ask(self, verb: str, timeout_s: float = 0.0, **arguments: Any) -> dict[str, Any]:
        self.asked.append(verb)
        if self.refusal is not None:
            raise self.refusal
        if verb == "layouts":
            return {"layouts": [self.layout.to_dict()] if self.layout else []}
        return self.told(Scope.from_json(arguments["scope"])) if verb == "survey" else {}

    def told(self, scope: Scope) -> dict[str, Any]:
        looks = self.layout.digest() if self.layout else ""
        tables = {name: [declared, looks] for name, declared in scope.digests().items()}
        return {
            "port": 5432,
            "version": self.version,
            "system": self.system,
            "tables": tables,
            "shared_bytes": self.shared_bytes,
            "free_bytes": self.free_bytes,
            "findings": [finding.as_dict() for finding in self.findings],
        }


@pytest.fixture
def databases() -> dict[str, Database]:
    return {name: Database(number) for number, name in enumerate("AB")}


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch, databases: dict[str, Database]) -> Iterator[World]:
    stub_link_checks(monkeypatch)
    monkeypatch.setattr(preflight, "_silent", lambda route, port: "")
    monkeypatch.setattr(
        FollowerControl, "await_replication_start", lambda _side: []
    )  # no job runs that would copy anything
    with make_memory_directory() as root:
        world = World(root, databases)
        for name in "AB":
            prepare(world, name)
        yield world
        world.close()


def prepare(world: World, name: str) -> None:
    (world.root / name / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))


def state_of(world: World) -> list[Any]:
    return [
        (
            gateway.store.revision_state(),
            gateway.store.keys(),
            gateway.store.joining(),
            gateway.store.peer(),
            gateway.heartbeat.membership,
        )
        for gateway in world.gateways.values()
    ]
