"""The absence alarm, with two whole agents."""

from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.testing import SimulatedPair


def test_gateway_that_hands_over_and_takes_over_within_a_second_was_not_absent():
    app = Flask("firmware")
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="5.2.03")
    HSMXCluster(app, permission=lambda action: True)
    with SimulatedPair(app) as pair:
        pair.fail_over()
        pair.b.power_off()
        pair.wait(2)
        assert pair.a.role == "active"
        assert "stale" not in [alarm["key"] for alarm in pair.a.status()["alarms"]]
