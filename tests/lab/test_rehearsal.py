"""Rehearsals on a real cluster. The sheet's outages are printed next to what a pinging guest saw (``pytest -s``)."""

import contextlib
import time
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import pytest

from sample_app.lab import Gateway, Lab, form
from sample_app.lab.measure import Pinger
from tests.bench.guests import hotel_with_portal
from tests.support.waiting import wait_until

from .hotel import Writers, connect, needs_postgres, sell, wait_for_ready_pair
from .queries import ready

pytestmark = needs_postgres
PATIENCE_S = 120


@pytest.fixture
def lab(shared_hotel: Lab) -> Lab:
    return shared_hotel


def begin(gateway: Gateway, **wish: Any) -> None:
    wait_until(lambda: not gateway.call("rehearsal")["obstacles"], lambda: str(gateway.call("rehearsal")))
    gateway.call("rehearsal_begin", **wish)


def ended(gateway: Gateway) -> dict[str, Any]:
    wait_until(lambda: gateway.call("rehearsal_sheet")["result"] != "running", timeout_s=PATIENCE_S)
    return gateway.call("rehearsal_sheet")


def rehearse_while_pinging(lab: Lab) -> dict[str, Any]:
    """Rehearse, print both figures of each failover, and return the sheet."""
    active = ready(lab)
    with Pinger(lab.client, lab.virtual_ip) as guest:
        guest.wait_for_reply(time.monotonic())
        begin(lab.other(active))
        sheet = ended(active)
        guest.wait_for_reply(time.monotonic())
        times = [reply.answered for reply in guest.replies()]
    longest = sorted((then - first, first - times[0]) for first, then in pairwise(times))[-3:]
    print("\nguest's longest gaps:", *(f"{gap_s * 1000:.1f} ms at {at:.1f} s;" for gap_s, at in reversed(longest)))
    for move in sheet["moves"]:
        print(
            f"sheet (agent: {move['took_ms']} ms):",
            *(
                f"{outage['address']} {outage['ms']} ± {outage['resolution_ms']} ms by {outage['method']};"
                for outage in move["outages"]
            ),
        )
    assert sheet["result"] == "passed", f"{sheet['failed_step']}: {sheet['cause']}"
    assert sheet["active"] == sheet["first"]
    assert active.role() == "active"
    assert len(sheet["moves"]) == 2
    return sheet


@contextlib.contextmanager
def dropping(gateway: Gateway, what: str) -> Iterator[None]:
    rules = f"table inet fault {{ chain input {{ type filter hook input priority 0; {what} drop; }}; }}"
    gateway.namespace.run("nft", rules)
    try:
        yield
    finally:
        gateway.namespace.run("nft", "delete table inet fault")


def test_a_rehearsal_measures_both_failovers_and_compares_the_data(lab: Lab) -> None:
    with connect(wait_for_ready_pair(lab)) as connection:
        sell(connection)
    sheet = rehearse_while_pinging(lab)
    for move in sheet["moves"]:
        assert [(outage["address"], outage["ended"]) for outage in move["outages"] if outage["ms"] is not None] == [
            (lab.virtual_ip, True),
            (lab.virtual_ip6, True),
        ]
    assert sheet["data"]["equal"]
    assert sheet["data"]["rows"] > 0
    conductor = ready(lab)
    conductor.call("incident")  # it fetches the other gateway's events
    probed = [incident["probed"] for incident in conductor.call("history")["incidents"] if incident["probed"]]
    assert len(probed) >= 2
    assert max(outage["ms"] for outage in probed[:2]) == sheet["longest_outage"]["ms"]
    wait_until(lambda: lab.b.call("rehearsal_sheet") == lab.a.call("rehearsal_sheet"))


@pytest.mark.thorough
def test_a_rehearsal_passes_while_vouchers_are_sold(lab: Lab) -> None:
    wait_for_ready_pair(lab)
    with Writers(lab, count=1):
        assert rehearse_while_pinging(lab)["data"]["equal"]


@pytest.mark.thorough
def test_rehearsal_measures_with_arp_and_neighbour_discovery_if_a_firewall_drops_pings(lab: Lab) -> None:
    wait_for_ready_pair(lab)
    rules = "icmp type echo-request ip saddr { 10.0.0.1, 10.0.0.2 } drop; icmpv6 type echo-request"
    with dropping(lab.a, rules), dropping(lab.b, rules):
        sheet = rehearse_while_pinging(lab)
    assert {outage["method"] for move in sheet["moves"] for outage in move["outages"]} == {"neighbour"}


@pytest.mark.thorough
def test_rehearsal_fails_back_if_the_new_active_gateway_does_not_answer(lab: Lab) -> None:
    wait_for_ready_pair(lab)
    active = ready(lab)
    with dropping(lab.other(active), f"ip daddr {lab.virtual_ip}"):
        begin(active, fail_back=False)
        sheet = ended(active)
    assert (sheet["result"], sheet["active"]) == ("failed", active.node_name), sheet
    assert not sheet["moves"][0]["outages"][0]["ended"]
    assert "rehearsal" in [alarm["key"] for alarm in active.call("status")["alarms"]]


@pytest.mark.thorough
@pytest.mark.parametrize("victim", ["conductor", "other"])
def test_power_cut_during_a_rehearsal_marks_it_failed_and_guests_are_still_served(lab: Lab, victim: str) -> None:
    wait_for_ready_pair(lab)
    active = ready(lab)
    dead = active if victim == "conductor" else lab.other(active)
    begin(active)
    wait_until(lambda: active.role() == "passive")
    lab.faults.power_off(dead)
    sheet = ended(lab.other(dead))
    print(sheet["cause"])
    assert sheet["result"] == "failed"
    with Pinger(lab.client, lab.virtual_ip) as guest:
        guest.wait_for_reply(time.monotonic())
    wait_for_ready_pair(lab)
    wait_until(lambda: ended(dead) == ended(lab.other(dead)), timeout_s=PATIENCE_S)
    assert ended(dead)["result"] == "failed"


@pytest.mark.thorough
def test_the_weekly_window_starts_a_rehearsal(lab: Lab) -> None:
    wait_for_ready_pair(lab)
    active = ready(lab)
    lab.other(active).cli("rehearsal", "allow", *time.strftime("%A %H:%M", time.gmtime()).split(), "--zone", "UTC")
    wait_until(lambda: any(sheet["weekly"] for sheet in active.call("rehearsal")["sheets"]), timeout_s=PATIENCE_S)
    assert ended(active)["result"] == "passed"


@pytest.mark.thorough
def test_rehearsal_measures_the_outage_of_a_virtual_ip_with_a_virtual_mac() -> None:
    with Lab(sync="switch", backup="switch") as lab:
        lab.virtual_ip_options = ",virtual-mac"
        lab.start()
        form(lab, "--boot-hold-s", "1")
        sheet = rehearse_while_pinging(lab)
    assert all(outage["ms"] is not None for move in sheet["moves"] for outage in move["outages"])


@pytest.mark.thorough
def test_rehearsal_report_lists_the_portal_services_and_guest_checks() -> None:
    with hotel_with_portal() as machines:
        sheet = rehearse_while_pinging(machines.lab)
    assert {(row["gateway"], row["kind"]) for row in sheet["services"]} >= {
        (name, kind) for name in (sheet["first"], sheet["second"]) for kind in ("service", "guest_check")
    }
