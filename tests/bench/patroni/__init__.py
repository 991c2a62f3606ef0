"""How long database writes pause at a failover, beside Patroni. Both get the same lab, fault and client, in turn."""

import time
from collections.abc import Sequence
from contextlib import nullcontext

from sample_app.lab import LabError
from sample_app.lab.measure import longest_gap_ms

from .. import former
from ..data_lab import STATEMENT
from ..results import Results
from ..seller import Seller
from .contenders import Contender, open_former_commit, open_patroni, open_this_tree

_EVENTS = ("request", "poweroff")
UNITS = {
    case: unit
    for event in _EVENTS
    for case, unit in (
        (event, "ms"),
        (former.case(event), "ms"),
        (f"{event}_patroni", "ms"),
        (f"{event}_share", "share"),
    )
}
#: The client writes for this many seconds before the event, and after the takeover, when commits may wait once more.
_BEFORE_S = 1
_AFTER_S = 4


def measure(results: Results, cases: Sequence[str], runs: int, _long_runs: int) -> None:
    with (
        open_this_tree() as this,
        open_patroni() as patroni,
        open_former_commit() if former.COMMIT else nullcontext() as older,
    ):
        for event in (event for event in _EVENTS if any(case.startswith(event) for case in cases)):
            for _ in range(runs - results.count(event)):
                try:
                    own_ms, patroni_ms = _measure_pause_ms(this, event), _measure_pause_ms(patroni, event)
                    if older:
                        results.add({former.case(event): _measure_pause_ms(older, event)})
                except (LabError, AssertionError) as error:
                    results.add_failure(event, str(error))
                    return
                results.add({event: own_ms, f"{event}_patroni": patroni_ms, f"{event}_share": own_ms / patroni_ms})


def _measure_pause_ms(pair: Contender, event: str) -> float:
    """Return the longest time between two confirmed writes. The pair is in sync again afterwards."""
    lab = pair.lab
    active = pair.wait_until_in_sync()
    with Seller({gateway: pair.get_dsn(gateway) for gateway in lab.gateways}, STATEMENT) as client:
        client.wait_for_write(active)
        time.sleep(_BEFORE_S)
        began = time.monotonic()
        try:
            pair.request(active) if event == "request" else pair.cut_power(active)
            client.wait_for_write(lab.other(active))
            time.sleep(_AFTER_S)
            ended = time.monotonic()
            client.wait_for_write(lab.other(active))
        finally:
            if event == "poweroff":  # This also frees the client from the frozen server.
                lab.faults.power_off(active)
    if event == "poweroff":
        pair.power_on(active)
    if pair.wait_until_in_sync() is active:
        raise LabError("the role did not stay on the other gateway")
    return longest_gap_ms(client.list_write_times(), began, ended)
