"""The installation page, followed word for word on two bare systems."""

from collections.abc import Callable

from tests.machines.guests import Guests
from tests.machines.pair import VIRTUAL_IP, Pair


def test_the_installation_manual_produces_a_working_pair(pair: Pair, report: Callable[[str], None]) -> None:
    pair.wait_until_whole()
    with Guests(pair.site, VIRTUAL_IP) as guests:
        guests.wait_until_served()
    assert not pair.missing({sale.name for sale in guests.sales})
    report(f"Debian {pair.debian}: two bare systems a pair after {sum(seconds for *_, seconds in pair.steps):.0f} s")
    for title, gateway, seconds in pair.steps:
        report(f"{seconds:8.1f} s  {title} {gateway and f'(gateway {gateway.upper()})'}".rstrip())
