"""When a former active gateway with changed files follows, and when it offers them."""

from unittest import mock

import pytest

from flask_hsmx_cluster.core.heartbeat.interface import Standing
from flask_hsmx_cluster.core.node.cluster import generate_cluster_key
from flask_hsmx_cluster.core.node.newest_data import NewestDataManager, Rows
from flask_hsmx_cluster.core.node.peer import Recipient
from flask_hsmx_cluster.errors import ClusterError

ALONE = Standing(is_lossless=True, served_alone=True)
IN_SYNC = Standing(is_lossless=True, served_in_sync=True)
ACCEPTS_WRITES = {"sells": True, "keeps_role": True}
WAITS = {"sells": False, "keeps_role": True}
HANDS_OVER = {"sells": False, "keeps_role": False}


@pytest.mark.parametrize(
    ("standing", "rows", "intent", "follows", "offers"),
    [
        (ALONE, Rows.SAME, ACCEPTS_WRITES, True, True),
        pytest.param(ALONE, Rows.SAME, WAITS, True, True, id="writes do not wait for files"),
        (ALONE, Rows.SAME, HANDS_OVER, False, True),
        (ALONE, Rows.NEWER_IN_BULK, ACCEPTS_WRITES, True, True),
        (ALONE, Rows.NEWER_IN_BULK, WAITS, False, True),
        (ALONE, Rows.NEWER, WAITS, False, False),
        pytest.param(ALONE, Rows.OUTDATED, ACCEPTS_WRITES, True, False, id="its rows go to quarantine"),
        pytest.param(IN_SYNC, Rows.OUTDATED, ACCEPTS_WRITES, True, True, id="only its files lagged"),
        pytest.param(Standing(is_lossless=True), Rows.DELIVERED, HANDS_OVER, True, True, id="it follows already"),
        pytest.param(Standing(), Rows.SAME, HANDS_OVER, False, False, id="writes never wait"),
    ],
)
def test_files_share_the_fate_of_the_rows(
    standing: Standing, rows: Rows, intent: object, follows: bool, offers: bool
) -> None:
    agent = mock.Mock()
    agent.heartbeat.read_standing.return_value = standing
    agent.rpc.send.side_effect = [intent]
    manager = NewestDataManager(agent)
    manager.compare_rows = lambda: rows
    manager.compare_files = lambda _has_newer_rows: True
    manager.offer_files = offer = mock.Mock(return_value=True)
    for own, peer in (("active", "passive"), ("passive", "active")):
        agent.heartbeat.snapshot.return_value = {"node": {"role": own, "term": 1}, "peer": {"role": peer}}
        manager.compare()
    assert (manager.may_follow(), offer.called) == (follows, offers)


@pytest.mark.parametrize(
    ("standing", "role", "delivers"),
    [
        (IN_SYNC, "active", True),
        (ALONE, "active", False),
        pytest.param(IN_SYNC, "passive", False, id="its disk may have been restored"),
        pytest.param(Standing(), "active", False, id="writes never wait"),
    ],
)
def test_gateway_that_stops_delivers_its_files_if_the_peer_has_its_rows(
    standing: Standing, role: str, delivers: bool
) -> None:
    agent = mock.Mock()
    agent.heartbeat.read_standing.return_value = standing
    agent.heartbeat.snapshot.return_value = {"node": {"role": role, "term": 1}, "peer": None}
    agent.rpc.peer.return_value = Recipient("peer", 80, (), generate_cluster_key(()), True)
    manager = NewestDataManager(agent)
    manager.deliver_files = deliver = mock.Mock()
    manager.compare()
    manager.prepare_stop(5.0)
    manager.finish_stop()
    assert deliver.called is delivers


@pytest.mark.parametrize("standing", [IN_SYNC, ALONE])
def test_files_do_not_wait_for_a_dead_database_if_the_peer_has_the_rows(standing: Standing) -> None:
    agent = mock.Mock()
    agent.heartbeat.read_standing.return_value = standing
    manager = NewestDataManager(agent)
    manager.compare_rows = mock.Mock(side_effect=ClusterError("PostgreSQL does not answer."))
    manager.offer_files = offer = mock.Mock()
    for own, peer in (("active", "passive"), ("passive", "active")):
        agent.heartbeat.snapshot.return_value = {"node": {"role": own, "term": 1}, "peer": {"role": peer}}
        manager.compare()
    assert (manager.may_follow(), offer.called) == (False, standing.served_in_sync)
