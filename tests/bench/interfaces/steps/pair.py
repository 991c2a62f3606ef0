"""The pair as a whole: forming, idling, a failover and a power-off."""

import contextlib
import time
from collections.abc import Iterator

from sample_app.lab import Gateway, forming

from ...data_lab import TIDY_AFTER_S
from ..meter import Meter
from ..site import SALE_INTERVAL_S, Site

#: Long enough for the agents' periodic jobs.
_IDLE_S = 10
#: The pause of writes at a takeover is about as short as the usual time between two sales.
_QUICK_SALE_INTERVAL_S = 0.02


def form(site: Site, meter: Meter) -> None:
    lab = site.lab
    # The default would let each power-off with lone writes pause the sales for a minute.
    options = ("--virtual-ip", f"{lab.virtual_ip}/24@lan0", *forming.ends(lab, lab.a), "--stale-wait", "5")
    with meter.measure("forming and first copy"):
        forming.join(lab, lab.b, forming.create(lab.a, *options)["code"])
        site.wait_until_protected()
    for gateway in lab.gateways:  # or autovacuum would do it in the middle of some line
        site.sql(gateway, "VACUUM ANALYZE", user="postgres")


def idle(site: Site, meter: Meter) -> None:
    """Measure the pair twice while it only sells: work may follow a change. Later lines leave out the lesser."""
    meter.idle_s = {}
    for title in ("a second of the pair just afterwards", "a second of the idle pair"):
        with meter.measure(title, _IDLE_S):
            time.sleep(_IDLE_S)
    meter.idle_s = min((line.cpu_s for line in meter.lines[-2:]), key=lambda cpu_s: sum(cpu_s.values()))


def fail_over(site: Site, meter: Meter) -> None:
    for title, statement in (("failover on request", "SELECT"), ("the same, after ANALYZE of a table", "ANALYZE sale")):
        active, passive = site.find_roles()
        with _selling_quickly(meter):
            site.sql(passive, statement, user="postgres")
            with meter.measure(title):
                hand_over(site, active)


def hand_over(site: Site, active: Gateway) -> None:
    """Fail over, and wait until the pair is protected again. A refusal is repeated, as an operator would."""
    site.wait(lambda: active.role() != "active" or active.call("failover"), pause_s=1)
    site.wait(lambda: site.lab.other(active).role() == "active")
    site.wait_until_protected()


def power_off(site: Site, meter: Meter) -> None:
    active, passive = site.find_roles()
    assert meter.seller
    with _selling_quickly(meter), meter.measure("power-off, until a sale"):
        site.lab.faults.cut_power(active)
        meter.seller.wait_for_write(passive)
    site.lab.faults.power_off(active, TIDY_AFTER_S)
    with meter.measure("boot and rejoin"):
        site.lab.faults.power_on(active)
        site.wait_until_protected()


@contextlib.contextmanager
def _selling_quickly(meter: Meter) -> Iterator[None]:
    assert meter.seller
    meter.seller.interval_s = _QUICK_SALE_INTERVAL_S
    try:
        time.sleep(SALE_INTERVAL_S)
        yield
    finally:
        meter.seller.interval_s = SALE_INTERVAL_S
