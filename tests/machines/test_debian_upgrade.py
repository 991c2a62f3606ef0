"""The manual's upgrade from Debian 12 to 13, on a pair that serves guests."""

import sys
import time
from collections.abc import Callable, Iterator

import pytest

from tests.machines.observation import no_sale_lost
from tests.machines.pair import Gateway, Pair, installed_pair
from tests.support.waiting import within

UPGRADE_TIMEOUT_S = 1200
VERSIONS = """. /etc/os-release; echo $VERSION_ID
runuser -u postgres -- psql -Atc "SELECT current_setting('server_version_num')::int / 10000"
"""


@pytest.fixture
def bookworm() -> Iterator[Pair]:
    """A pair of its own, because the upgrade cannot be undone."""
    with installed_pair("upgraded", "12") as pair:
        yield pair


def upgrade_and_reboot(gateway: Gateway, script: str) -> None:
    before = gateway.first_process
    gateway.run(script, timeout=UPGRADE_TIMEOUT_S)
    assert within(30, lambda: gateway.first_process not in (before, None))
    gateway.wait_until_up()


@pytest.mark.thorough
def test_no_sale_is_lost_while_both_gateways_go_to_debian_13(bookworm: Pair, report: Callable[[str], None]) -> None:
    pair = bookworm
    upgrade, after_reboot, clean_up = pair.recipes.blocks("Upgrading Debian 12 to 13")
    with no_sale_lost(pair, "Debian 12 to 13", report):
        for gateway in (pair.passive, pair.active):
            began = time.monotonic()
            upgrade_and_reboot(gateway, upgrade.text)
            gateway.run(f"set -e\n{after_reboot.text}")
            pair.wait_until_whole()
            print(f"{time.monotonic() - began:6.1f} s  upgrade of gateway {gateway.name}", file=sys.stderr, flush=True)
        for gateway in pair.gateways.values():
            gateway.run(f"set -e\n{clean_up.text}", timeout=UPGRADE_TIMEOUT_S)
        pair.wait_until_whole()
        pair.active.run("flask cluster failover")
    for gateway in pair.gateways.values():
        assert gateway.run(VERSIONS).stdout.split() == ["13", "17"]
        gateway.run("flask cluster check")
    pair.active.run("flask cluster verify")
