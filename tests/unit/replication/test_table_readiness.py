"""The proofs that fail after the host's tables were changed."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.migration import readiness
from flask_hsmx_cluster.replication.migration.api import DeclareModels, Model
from flask_hsmx_cluster.replication.migration.worker_api import FindMisfits


class Gateway:
    """A gateway with a dictated report, peer and replicator."""

    def __init__(self, role: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        monkeypatch.setattr(readiness, "boot_time_s", lambda: self.now)
        self.outgoing = {"tables_digest": 1, "deliveries": []}
        self.missing: list[str] = []
        self.unfilled: list[str] = []
        self.comparisons = 0
        self.peer = self
        self.check = Mock()
        parts: list[Any] = [
            Mock(
                cluster=SimpleNamespace(role=lambda: role, peer=object),
                rpc=SimpleNamespace(send=lambda request: self.peer.tables.select_required(request)),
            ),
            SimpleNamespace(last_report=lambda: {"outgoing": self.outgoing, "follows": True}),
            SimpleNamespace(confirmations=0, require_rows_on_peer=self.check, require_migrated_rows=self.check),
            SimpleNamespace(send=self.answer),
        ]
        self.tables = readiness.TableReadiness(*parts)

    def answer(self, request: object) -> dict[str, object]:
        self.comparisons += isinstance(request, FindMisfits)
        return {"missing": self.missing, "unfilled": self.unfilled, "version": f"{self.missing} {self.unfilled}"}

    def obstacles(self, seconds: int = 0) -> list[str]:
        for _ in range(seconds):
            self.now += 1
            self.tables.check_tables()
        return [proof.text for proof in self.tables.proofs()]


@pytest.mark.parametrize("role", ["active", "passive"])
def test_changed_table_lowers_the_readiness_until_the_passive_gateway_has_its_rows(
    role: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    gateway = Gateway(role, monkeypatch)
    assert (gateway.obstacles(3), gateway.check.call_count) == ([], 0)
    gateway.outgoing["tables_digest"] = 2
    assert gateway.obstacles(), "even before the job has run"
    gateway.check.side_effect = RequestRefused("The table has not been copied yet.")
    assert gateway.obstacles(600) == ["The table has not been copied yet."]
    assert gateway.check.call_count < 30
    gateway.check.side_effect = None
    assert gateway.obstacles(30) == []


@pytest.mark.parametrize(("role", "count"), [("passive", 1), ("active", 0)])
def test_models_that_do_not_fit_lower_the_readiness_of_the_passive_gateway(
    role: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    gateway = Gateway(role, monkeypatch)
    gateway.missing = ["public.guest.phone"]
    gateway.tables.declare_models(DeclareModels(models=(Model("public", "guest", ("phone",)),)))
    assert sum("public.guest.phone" in text for text in gateway.obstacles(1)) == count
    assert [(alarm.key, alarm.delay_s) for alarm in gateway.tables.alarms()] == [("column_missing", 30)]
    gateway.missing = []
    assert gateway.obstacles(1) == []


@pytest.mark.parametrize(("required_on_peer", "count"), [(("id", "room"), 1), (("id",), 0)])
def test_column_that_the_firmware_no_longer_fills_counts_if_the_active_gateway_fills_it(
    required_on_peer: tuple[str, ...], count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The migration that drops the column, or its NOT NULL, has failed. Each new row would be refused."""
    active, passive = Gateway("active", monkeypatch), Gateway("passive", monkeypatch)
    passive.peer = active
    active.tables.declare_models(DeclareModels(models=(Model("public", "guest", ("id", "room"), required_on_peer),)))
    passive.tables.declare_models(DeclareModels(models=(Model("public", "guest", ("id",), ("id",)),)))
    passive.unfilled = ["public.guest.room"]
    assert sum("no longer fills: public.guest.room" in text for text in passive.obstacles(1)) == count
    passive.unfilled = []
    passive.outgoing["tables_digest"] = 2
    assert passive.obstacles(1) == []


def test_models_are_compared_again_only_if_they_or_the_columns_have_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    gateway = Gateway("passive", monkeypatch)

    def count_comparisons(column: str) -> int:
        gateway.tables.declare_models(DeclareModels(models=(Model("public", "guest", (column,)),)))
        gateway.obstacles(1)
        return gateway.comparisons

    assert [count_comparisons(column) for column in ("id", "id", "phone", "phone")] == [1, 1, 2, 2]
    gateway.missing = ["public.guest.phone"]
    assert count_comparisons("phone") == 3
