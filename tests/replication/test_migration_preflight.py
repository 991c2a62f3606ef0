"""``migrate`` asks for a ready pair only on the gateway that will take over."""

from unittest.mock import Mock

from flask_hsmx_cluster.replication.migration.api import FindMigrationObstacle
from flask_hsmx_cluster.replication.migration.preflight import MigrationPreflight

from .migrating import Form, form
from .migrating_pair import Gateway

__all__ = ["form"]

BEHIND = "The files are behind."


def find_obstacle(gateway: Gateway) -> str:
    readiness = Mock(list_obstacles_to_release=lambda _restarts_agent: [BEHIND])
    return MigrationPreflight(Mock(cluster=gateway), readiness, gateway).find_obstacle(FindMigrationObstacle())["text"]


def test_only_the_first_gateway_of_a_release_has_obstacles(form: Form) -> None:
    gateways, history = form('op.execute("ALTER TABLE guest ADD colour text")')
    assert (find_obstacle(gateways.a), find_obstacle(gateways.b)) == ("", BEHIND)
    gateways.b.migrate(history)
    assert (find_obstacle(gateways.a), find_obstacle(gateways.b)) == ("", "")
