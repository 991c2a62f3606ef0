"""The guides of the page "Certificates and upgrades", as their commands print them."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from tests.machines.pair import Gateway, Pair
from tests.support.waiting import wait_until


def read_guide(gateway: Gateway) -> str:
    return gateway.run("hsmx-cluster renewal status").stdout


def wait_for_guide(gateway: Gateway, words: str) -> None:
    wait_until(lambda: words in read_guide(gateway), lambda: read_guide(gateway))


@contextmanager
def guided(pair: Pair, kind: str) -> Iterator[None]:
    """Start a guide. After the upgrade, both gateways must say that it is done."""
    pair.wait_until_whole()
    begun = pair.active.run(f"hsmx-cluster renewal begin {kind}").stdout
    try:
        assert f"Start with gateway-{pair.passive.name}, the passive gateway." in begun
        yield
        for gateway in pair.gateways.values():
            wait_for_guide(gateway, f"Done: both gateways run the new {kind}.")
    finally:
        pair.active.run("hsmx-cluster renewal end")


def upgrade_extension(pair: Pair) -> None:
    """Type what the guide says, on the gateway that it names."""
    wheel = pair.put_newer_wheel()
    with guided(pair, "extension"):
        for gateway in (pair.passive, pair.active):
            wait_for_guide(gateway, f"Run this as root on gateway-{gateway.name}")
            [command] = re.findall(r"hsmx-cluster upgrade .*WHEEL", read_guide(gateway))
            gateway.run(command.replace("WHEEL", wheel), timeout=600)
