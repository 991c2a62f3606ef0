"""A power-off on complete Debian machines, idle and with all processors busy, while guests ping and buy vouchers.

*Outage*: the longest gap between answers to a ping every 2 ms. *Sale*: the same between acknowledged sales.
*Switch*: the other gateway keeps its carriers. *False failovers*: 1 if a new term began in a busy minute
without a fault. *Stall allowance*: the silence that the passive gateway would tolerate after that minute.
"""

import contextlib
import math
import os
import sys
import time
from collections.abc import Iterator, Sequence

from sample_app.lab.measure import Pinger
from sample_app.lab.namespace import Namespace
from tests.machines.guests import Guests
from tests.machines.pair import VIRTUAL_IP, Pair, installed_pair

from .results import Results

POWER_OFFS = ("idle", "busy", "idle_switch", "busy_switch")
UNITS = {
    **dict.fromkeys(POWER_OFFS, "ms"),
    **{f"{case}_sale": "ms" for case in POWER_OFFS},
    "sales_lost": "count",
    "false_failovers": "count",
    "stall_allowance": "ms",
}
#: How long the pair runs before a power-off, s. The round trips of its boot are forgotten by then.
SETTLE_S = 6
#: The load ends by itself after this time, s.
MAX_LOAD_S = 180


def measure(results: Results, cases: Sequence[str], runs: int, _long_runs: int, minutes: float) -> None:
    """Install a pair, and run what is missing."""
    power_offs = [case for run in range(runs) for case in POWER_OFFS if case in cases and results.count(case) <= run]
    busy_minutes = math.ceil(minutes) - results.count("false_failovers") if "false_failovers" in cases else 0
    if not power_offs and busy_minutes <= 0:
        return
    with installed_pair(f"bench{os.getpid()}", "12") as pair:
        for case in power_offs:
            _record(results, _power_off(pair, case))
        for _ in range(busy_minutes):
            _record(results, _watch_busy_minute(pair))


def _record(results: Results, figures: dict[str, float]) -> None:
    results.add(figures)
    print(", ".join(f"{case} {value:.0f}" for case, value in figures.items()), file=sys.stderr, flush=True)


def _power_off(pair: Pair, case: str) -> dict[str, float]:
    pair.wait_until_whole()
    load = _keep_busy(pair) if case.startswith("busy") else contextlib.nullcontext()
    with Guests(pair.site, VIRTUAL_IP) as guests, Pinger(Namespace(pair.site.namespace), VIRTUAL_IP) as pinger, load:
        time.sleep(SETTLE_S)
        gateway = pair.active
        survivor = pair.passive
        at = time.monotonic()
        gateway.power_off(switched=case.endswith("switch"))
        guests.wait_until_served()
        outage_ms = pinger.outage_ms(at, time.monotonic() - at)
        _, sale_s = guests.silences(at)
    print(survivor.status()["node"]["why"], file=sys.stderr)
    gateway.switch_on()
    gateway.wait_until_up()
    pair.wait_until_whole()
    lost = pair.missing({sale.name for sale in guests.sales})
    return {case: outage_ms, f"{case}_sale": sale_s * 1000, "sales_lost": len(lost)}


def _watch_busy_minute(pair: Pair) -> dict[str, float]:
    pair.wait_until_whole()
    term = pair.active.status()["node"]["term"]
    with Guests(pair.site, VIRTUAL_IP), _keep_busy(pair):
        time.sleep(60)
    pair.wait_until_whole()
    moves = int(pair.active.status()["node"]["term"] != term)
    return {"false_failovers": moves, "stall_allowance": pair.passive.status()["peer"]["patience_ms"]}


@contextlib.contextmanager
def _keep_busy(pair: Pair) -> Iterator[None]:
    """Run a service on each gateway that computes on all processors."""
    work = "nproc | xargs seq | xargs -P 0 -I NUMBER sha256sum /dev/zero"
    for gateway in pair.gateways.values():
        gateway.run(f"systemd-run --collect --unit=busy --property=RuntimeMaxSec={MAX_LOAD_S} sh -c '{work}'")
    try:
        yield
    finally:
        for gateway in pair.gateways.values():
            if gateway.runs:
                gateway.run("systemctl stop busy")
