"""What guests notice while something happens to a pair."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.machines.guests import Guests
from tests.machines.pair import VIRTUAL_IP, Pair


@contextmanager
def no_sale_lost(
    pair: Pair, title: str, report: Callable[[str], None], kind: type[Guests] = Guests
) -> Iterator[Guests]:
    """Let guests use a whole pair until it is whole again, and report their waits and the agents' warnings.

    :raises AssertionError: a gateway lacks an acknowledged sale.
    """
    pair.wait_until_whole()
    began = time.time()
    with kind(pair.site, VIRTUAL_IP) as guests:
        since = time.monotonic()
        yield guests
        mended = time.monotonic()
        pair.wait_until_whole()
        whole = time.monotonic()
        guests.wait_until_served()
        ping, sales = guests.silences(since)
    sold = {sale.name for sale in guests.sales}
    lost = pair.missing(sold)
    report(
        f"{title:38} longest silence {ping:6.2f} s, without a sale {sales:6.2f} s,"
        f" whole again after {whole - mended:5.1f} s, {len(sold)} sold, {len(lost)} lost, load {os.getloadavg()[1]:.0f}"
    )
    for gateway in pair.gateways.values():
        for line in gateway.warnings(began):
            report(f"    gateway {gateway.name.upper()}: {line}")
    assert not lost
