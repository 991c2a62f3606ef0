"""A formed pair whose host migrates its tables."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from ..migrations import Migrations
from .conftest import Pair
from .migrating_pair import MigratingPair

TABLES = """op.execute("CREATE TABLE guest (id int PRIMARY KEY, mail text, price int, seen text DEFAULT 'never')")
    op.execute("CREATE TABLE log (id int PRIMARY KEY)")"""
GUEST = TableScope("public", "guest", "shared", columns=("id", "mail", "price"), local=("seen",))
SCOPE = Scope((GUEST, TableScope("public", "log", "bulk")))
Form = Callable[..., tuple[MigratingPair, Migrations]]


@pytest.fixture
def form(pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Form]:
    """Return a function that forms a pair with one guest, and a history with the given further steps."""
    formed = []

    def form(*steps: str) -> tuple[MigratingPair, Migrations]:
        history = Migrations(tmp_path, TABLES, *steps)
        formed.append(gateways := MigratingPair(pair, history, SCOPE, monkeypatch))
        gateways.a.sql("INSERT INTO guest VALUES (1, 'ann@example.com', 450)")
        assert gateways.caught_up()
        return gateways, history

    yield form
    for gateways in formed:
        gateways.close()


def quarantine(gateways: MigratingPair) -> list[tuple[str, str]]:
    query = "SELECT table_name, operation FROM hsmx_cluster.quarantine WHERE schema_name = 'public'"
    return gateways.a.sql(query) + gateways.b.sql(query)
