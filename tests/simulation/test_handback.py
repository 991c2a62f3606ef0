"""A writable gateway hands over to newer data only if it has sold nothing."""

import pytest

from flask_hsmx_cluster.core.decision.model import Timing

from .database import Replication
from .world import World


@pytest.mark.parametrize(("sells", "search_s", "holder"), [(True, 0.015, "b"), (False, 0.015, "a"), (False, 1.5, "a")])
def test_sale_after_the_comparison_cancels_the_handover(monkeypatch, sells, search_s, holder):
    monkeypatch.setattr(Replication, "write", lambda *_: None)  # the hotel is idle
    world = World(5, Timing(), data=True, replicates=True)
    a, b = world.machines.values()
    world.form()
    world.run(4)
    world.power_off("a")
    a.database.rows.add(-1)  # a commit that nobody has confirmed
    world.run(3)
    stop_writes = b.database._yield

    def sell_and_stop_writes(**arguments):
        if sells:
            b.database.rows.add(-2)
        b.database.delay_s = search_s
        return stop_writes(**arguments)

    monkeypatch.setattr(b.database, "_yield", sell_and_stop_writes)
    world.power_on("a")
    world.run(30)
    database = world.machines[holder].database
    assert b.database.log.count("StopWrites") == 1
    assert world.holders() == [holder]
    assert database.takes_writes()
    assert database.rows == {-2 if sells else -1}
