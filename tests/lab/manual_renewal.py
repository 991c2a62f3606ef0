"""The certificates of a running pair renewed by its pages as the manual orders it, and what was seen at each step."""

import re
from dataclasses import dataclass, field

from sample_app.lab import Gateway
from tests.support.waiting import wait_until

from .manual_pair import CLUSTER, VIRTUAL_IP, Pair, address
from .pages import Page
from .wire import Visitor, fingerprint, read

CERTIFICATES = "/system/certificates"
GUIDE = f"{CLUSTER}renewal"


@dataclass
class Renewal:
    """What was seen; certificates are their fingerprints, by gateway, as a client reads them on the wire.

    :param first: the gateway that was passive at the beginning; ``second``: the other one.
    :param old, installed, rebooted, done: what both showed at the beginning, after the first was installed, after the
        first reboot, and at the end.
    :param new: what was installed.
    :param too_early: whether the guide offered the fail-over before the first reboot; ``offered``: after it.
    :param active: who was active after each of the three steps.
    :param guests: what was shown at the virtual IP meanwhile, and whether each was valid.
    :param said: the guide's page at the end.
    """

    first: Gateway
    second: Gateway
    old: dict[str, str]
    too_early: bool = True
    offered: bool = False
    new: dict[str, str] = field(default_factory=dict)
    installed: dict[str, str] = field(default_factory=dict)
    rebooted: dict[str, str] = field(default_factory=dict)
    done: dict[str, str] = field(default_factory=dict)
    active: list[Gateway] = field(default_factory=list)
    guests: list[tuple[str, bool]] = field(default_factory=list)
    said: str = ""


def shown(pair: Pair) -> dict[str, str]:
    """Return the certificates on both gateways' HTTPS ports."""
    return {gateway.name: fingerprint(read(pair.lab.client, address(gateway, "lan0"))) for gateway in pair.lab.gateways}


def install(pair: Pair, gateway: Gateway) -> str:
    """Let a gateway's page make and install a certificate; return its fingerprint."""
    page = pair.open(gateway, CERTIFICATES).press("Make and install", days="365")
    assert "Reboot this gateway." in page.text, page.text
    match = re.search(r"not in force yet: ([0-9A-F:]+)", page.text)
    assert match is not None, page.text
    return match[1].replace(":", "").lower()


def offers_fail_over(page: Page) -> bool:
    (guide,) = [each for each in page.all("ol") if each["class"] == "hsmx-guide"]
    return any(each.text == "Fail over …" for each in guide.all("a"))


def wait_for_offer(pair: Pair, gateway: Gateway) -> Page:
    """Return the first guide that offers the failover. On a busy machine, the next one may not."""
    guides = []

    def is_offered() -> bool:
        guides.append(pair.open(gateway, GUIDE))
        return offers_fail_over(guides[-1])

    wait_until(is_offered, lambda: guides[-1].text)
    return guides[-1]


def renew(pair: Pair) -> Renewal:
    """Renew both certificates with the guide."""
    second, first = pair.both()
    progress = Renewal(first, second, shown(pair))
    with Visitor(pair.lab.client, VIRTUAL_IP) as guests:
        pair.open(second, GUIDE).press("Start: Renew the certificates")
        progress.new[first.name] = install(pair, first)
        progress.installed = shown(pair)
        progress.too_early = offers_fail_over(pair.open(second, GUIDE))
        pair.machines.reboot(first)
        progress.active.append(pair.both()[0])
        guide = wait_for_offer(pair, second)
        progress.rebooted = shown(pair)
        progress.offered = True
        page = guide.follow("Fail over …").press("Fail over")
        assert "is active now" in page.text, page.text
        progress.active.append(pair.both()[0])
        progress.new[second.name] = install(pair, second)
        pair.machines.reboot(second)
        progress.active.append(pair.both()[0])
        wait_until(lambda: "Done: both gateways serve" in pair.open(first, GUIDE).text)
    progress.done = shown(pair)
    progress.guests = guests.seen
    progress.said = pair.open(first, GUIDE).text
    pair.open(first, GUIDE).press("Close")
    return progress
