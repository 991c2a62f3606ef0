"""A gateway that boots while the other one is off, and with a dead direct cable."""

import pytest

from tests.machines.pair import SYNC, Pair


@pytest.mark.thorough
def test_a_gateway_without_cables_boots_without_waiting_for_the_network(pair: Pair) -> None:
    pair.wait_until_whole()
    alone = pair.active
    other = pair.passive
    other.shut_down()
    alone.shut_down()
    pair.site.cable(alone.name, "sync", plugged=False)
    try:
        alone.start(alone.system)  # raises TimeoutError if the boot waits for a carrier
        listening = alone.run("ss -Hltn").stdout
        assert f"{SYNC[alone.name]}:5432" in listening
        assert "0.0.0.0:80" in listening
    finally:
        pair.site.cable(alone.name, "sync", plugged=True)
        other.switch_on()
        pair.wait_until_whole()
