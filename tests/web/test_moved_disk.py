"""A gateway's disk serves in a new machine only after ``take-over``, and only if no other gateway is heard."""

from collections.abc import Iterator

import pytest
from flask import Flask

from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.testing import SimulatedPair


@pytest.fixture
def pair(own_app: Flask) -> Iterator[SimulatedPair]:
    """A pair whose gateway A has served alone, and whose disk has then booted in another machine."""
    with SimulatedPair(own_app) as pair:
        pair.b.power_off()
        pair.wait(10)
        pair.a.power_off()
        pair.a.machine.write("/etc/machine-id", "a new machine\n")
        pair.a.power_on()
        yield pair


def is_kept_out(pair: SimulatedPair) -> bool:
    pair.wait(20)
    return pair.a.role == "standalone" and "foreign_machine" in {alarm["key"] for alarm in pair.a.status()["alarms"]}


@pytest.mark.slow
def test_disk_serves_after_the_confirmation_and_after_each_boot(pair: SimulatedPair, own_app: Flask) -> None:
    runner = own_app.test_cli_runner()
    with pair.a.serve():
        declined = runner.invoke(args=["cluster", "take-over"], input="n\n")
        assert "off for good" in declined.output
        assert is_kept_out(pair)
        confirmed = runner.invoke(args=["cluster", "take-over", "--by", "Ada"], input="y\n")
    assert confirmed.exit_code == 0, confirmed.output
    pair.wait_until(lambda: pair.a.role == "active")
    assert any("Ada confirmed" in event["text"] for event in pair.a.call("events")["events"])
    pair.a.power_off()
    pair.a.power_on()
    pair.wait_until(lambda: pair.a.role == "active")
    pair.b.power_on()
    pair.wait_until_ready()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cut", "sign"),
    [(("lan",), "other gateway is heard"), (("sync", "backup", "wan"), "on lan0")],
)
def test_disk_is_refused_while_another_machine_of_the_cluster_runs(pair: SimulatedPair, cut: tuple, sign: str) -> None:
    pair.b.power_on()
    pair.b.cut(*cut)
    pair.wait(20)
    with pytest.raises(ClusterError, match=sign):
        pair.a.call("take_over", by="Ada")
    assert is_kept_out(pair)


@pytest.mark.slow
def test_disk_is_refused_while_only_the_kernel_of_a_lone_gateway_answers(pair: SimulatedPair) -> None:
    pair.b.power_on()
    pair.wait_until(lambda: pair.b.role == "active")
    pair.wait(10)
    pair.b.kill_agent()
    with pytest.raises(ClusterError, match="answers for"):
        pair.a.call("take_over", by="Ada")


def test_disk_is_refused_while_its_machine_cannot_hear_the_guests_network(pair: SimulatedPair) -> None:
    pair.a.cut()
    with pytest.raises(ClusterError, match="no carrier"):
        pair.a.call("take_over", by="Ada")
