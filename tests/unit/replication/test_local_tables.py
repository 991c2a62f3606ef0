"""A passive gateway that cannot load its app assumes the local tables of the active one."""

from unittest.mock import Mock

from flask_hsmx_cluster.errors import PeerUnavailable
from flask_hsmx_cluster.replication.in_agent.local_tables import LocalTables
from flask_hsmx_cluster.replication.scope.pair_scope import PairScope
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

VOUCHER = TableScope("public", "voucher", "shared")
BEFORE = Scope((TableScope("public", "started", "shared"), VOUCHER))
AFTER = Scope((TableScope("public", "started", "local"), VOUCHER))
BY_PATTERN = Scope((VOUCHER,), patterns=(TableScope("public", "*", "local"),))


class Passive:
    def __init__(self, declared: Scope = BEFORE) -> None:
        self.core = Mock()
        self.scope = PairScope(declared)
        self.tables = LocalTables(self.core, Mock(pair_scope=self.scope))

    def hear(self, *local: str, is_delivered: bool = True) -> list[str]:
        """Return the tables that are fenced after this answer of the active gateway."""
        self.core.rpc.send.return_value = {"tables": [("public", name) for name in local], "is_delivered": is_delivered}
        self.tables.assume_those_of_peer()
        return [table.table for table in self.scope.current.shared()]


def test_fence_is_lifted_only_while_the_active_gateway_is_known_to_keep_the_table_local() -> None:
    passive = Passive()
    assert passive.hear() == passive.hear("started", is_delivered=False) == ["started", "voucher"]
    assert passive.hear("started") == passive.hear("started", is_delivered=False) == ["voucher"]
    assert passive.hear(is_delivered=False) == ["started", "voucher"]
    assert passive.hear("started") == ["voucher"]
    passive.core.rpc.send.side_effect = PeerUnavailable("No answer.")
    assert passive.hear("started") == ["started", "voucher"]


def test_table_stays_local_if_the_app_declares_that() -> None:
    passive = Passive()
    passive.hear("started")
    assert passive.tables.confirm(AFTER.to_json())
    assert passive.scope.current.shared() == (VOUCHER,)


def test_fence_returns_for_good_if_the_app_still_shares_the_table() -> None:
    passive = Passive()
    passive.hear("started")
    assert not passive.tables.confirm(BEFORE.to_json())
    assert passive.scope.current == BEFORE
    assert passive.hear("started") == ["started", "voucher"]


def test_load_does_not_count_if_a_fence_was_lifted_for_a_part_of_it() -> None:
    passive = Passive()
    passive.hear("started")
    passive.hear()
    assert not passive.tables.confirm(BEFORE.to_json())
    assert passive.tables.confirm(BEFORE.to_json())


def test_pattern_confirms_only_the_tables_that_are_not_shared_by_name() -> None:
    passive = Passive()
    passive.hear("started", "voucher")
    assert not passive.tables.confirm(BY_PATTERN.to_json())
    assert passive.scope.current.shared() == (VOUCHER,)


def test_nothing_is_assumed_of_a_table_that_a_pattern_makes_local_already() -> None:
    passive = Passive(BY_PATTERN)
    passive.hear("started")
    assert not passive.tables.is_fence_lifted


def test_active_gateway_names_the_tables_of_its_local_patterns() -> None:
    replication = Mock(pair_scope=PairScope(BY_PATTERN))
    replication.section.return_value = {"set_up": True, "follower": None}
    replication.inspection.get_scope.return_value = {"scope": AFTER.to_json()}
    assert LocalTables(Mock(), replication).get_local_tables()["tables"] == [("public", "started")]
