"""Whether guests stay logged in, limited and accounted for, at a fail-over on request and at a power-off.

One guest logs in once and surfs through all runs. Another one logs in right before each fail-over. A third device never
logs in, and must meet the portal. The limit is 10 Mbit/s each way, after a burst of one second's worth.
``unaccounted`` is the time since the login less the time that the RADIUS server was told: below 0 it was counted twice.
"""

import contextlib
import sys
import time
from collections.abc import Iterator, Sequence

from sample_app.demo.tour import UNLIMITED_MBIT
from sample_app.lab import Lab, Pinger, form, wait_for_roles
from sample_app.lab.guest import Guest, sell_voucher, until
from sample_app.machines import APP, Machines

from .results import Results

_HOW = ("request", "poweroff")
#: What must not happen.
_WRONG = ("logins_lost", "limits_lost", "accounted_wrongly", "strangers_let_in", "pages_failed")
_EACH = {**dict.fromkeys(_WRONG, "count"), "download": "Mbit/s", "upload": "Mbit/s", "unaccounted": "s", "outage": "ms"}
UNITS = {f"{case}_{how}": unit for how in _HOW for case, unit in _EACH.items()}
UNITS["long_download"] = "Mbit/s"
#: This takes 20 s at the sample's limit of 10 Mbit/s.
_LONG_DOWNLOAD_BYTES = 25_000_000
#: The addresses of those who log in at the last moment.
_NUMBERS = range(101, 200)


@contextlib.contextmanager
def hotel_with_portal() -> Iterator[Machines]:
    """A formed pair with the whole firmware, and a guest who surfs."""
    with (
        Lab(sync="switch", backup="switch", app=APP, postgres=True, wan=True) as lab,
        contextlib.closing(Machines(lab, portal=True)) as machines,
    ):
        machines.start()
        form(lab, ipv6=False)
        machines.check_in()
        yield machines


def move(machines: Machines, how: str, number: int) -> dict[str, float]:
    """Let the role move once, and return what the guests found.

    :param number: of the address of the guest who logs in at the last moment.
    """
    lab = machines.lab
    guest = machines.guest
    assert guest is not None
    assert machines.internet is not None
    active = wait_for_roles(lab)
    until(lambda: active.call("status")["data"]["synchronous"], "commits do not wait for the other gateway")
    lost = guest.logins_lost
    errors = guest.errors
    with contextlib.closing(Guest(lab, machines.internet, number)) as late, Pinger(lab.client, lab.virtual_ip) as ping:
        ping.wait_for_reply(time.monotonic())
        late.log_in(sell_voucher(active))
        late.surf()
        at = time.monotonic()
        lab.faults.power_off(active) if how == "poweroff" else active.call("failover")
        for visitor in (guest, late):
            visitor.wait_until_served()
        ping.wait_for_reply(now := time.monotonic())
        outage_ms = ping.outage_ms(at, within_s=now - at)
    download = max(guest.mbit(), late.mbit())
    upload = guest.mbit(upload=True)
    last = guest.records()[-1]
    late.namespace.ip(f"link set lan0 address 02:00:00:00:00:{number:02x}")  # now it is a device that has no login
    figures = {
        "logins_lost": guest.logins_lost - lost + late.logins_lost,
        "pages_failed": guest.errors - errors + late.errors,
        "limits_lost": int(max(download, upload) > UNLIMITED_MBIT),
        "accounted_wrongly": sum(not visitor.accounted_once() for visitor in (guest, late)),
        "strangers_let_in": int(not late.portal()),
        "download": download,
        "upload": upload,
        "unaccounted": last.at - guest.login_at - last.seconds,
        "outage": outage_ms,
    }
    if how == "poweroff":
        machines.power_on(active)
    return figures


def wrong(figures: dict[str, float]) -> list[str]:
    return [case for case in _WRONG if figures[case]]


def measure(results: Results, cases: Sequence[str], runs: int, long_runs: int) -> None:
    """Run what is missing of the wanted cases."""
    if "long_download" in cases and results.count("long_download") < long_runs:
        with hotel_with_portal() as machines:
            assert machines.guest is not None
            for _ in range(results.count("long_download"), long_runs):
                results.add({"long_download": machines.guest.mbit(_LONG_DOWNLOAD_BYTES)})
    wanted = [how for how in _HOW if any(case.endswith(how) for case in cases)]
    while missing := [how for how in wanted for _ in range(results.count(f"logins_lost_{how}"), runs)]:
        with hotel_with_portal() as machines:
            for how, number in zip(missing, _NUMBERS, strict=False):
                figures = move(machines, how, number)
                results.add({f"{case}_{how}": value for case, value in figures.items()})
                for case in wrong(figures):
                    results.add_failure(f"{case}_{how}", f"{figures[case]:.0f} in one run")
                print(how, *(f"{case} {value:.1f}" for case, value in figures.items()), file=sys.stderr, flush=True)
