"""Two records, each in its own clock, make one outage."""

import pytest

from flask_hsmx_cluster.rehearsal.outage import MAX_SPANS, ClockOffsetBounds, ProbeRecord, ProbeRecorder, compute_outage
from flask_hsmx_cluster.rehearsal.sheet import Failover, Outage, find_longest_outage


def simulate_probes(answered, clock_s=0.0, method="ping", every_ms=2, until_ms=3000, stalled=()):
    """Simulate probes at a fixed interval. ``answered`` says whether the probe at a time in ms gets an answer."""
    recorder = ProbeRecorder(ProbeRecord("10.0.0.100", "lan0", method))
    for ms in range(0, until_ms, every_ms):
        if ms not in stalled:
            recorder.record_probe(clock_s + ms / 1000, asked=True)
            if answered(ms):
                recorder.record_answer(clock_s + (ms + 0.1) / 1000)
    return recorder.record


BEFORE = simulate_probes(lambda ms: ms <= 1000, clock_s=500)


@pytest.mark.parametrize("ahead_s", [0, 0.004, -499.5, 86400 * 400])
def test_measured_outage_does_not_depend_on_the_offset_between_the_gateways_clocks(ahead_s):
    after = simulate_probes(lambda ms: ms >= 1030, clock_s=500 + ahead_s)
    outage = compute_outage(BEFORE, after, ahead_s, error_s=0.0005)
    assert (outage.ms, outage.resolution_ms, outage.method, outage.ended) == (30, 4.5, "ping", True)


def test_measured_outage_is_the_longest_time_without_probe_answers_after_the_failover():
    before = simulate_probes(lambda ms: ms <= 100 or 600 <= ms <= 1000)
    after = simulate_probes(lambda ms: 1030 <= ms <= 1200 or ms >= 1400)
    assert compute_outage(before, after, 0, 0).ms == 200


def test_a_stalled_prober_increases_the_measurement_uncertainty():
    after = simulate_probes(lambda ms: ms >= 1030, clock_s=500, stalled=range(1020, 1100))
    outage = compute_outage(BEFORE, after, 0, 0)
    assert outage.ms == 100
    assert outage.ms - outage.resolution_ms <= 30


@pytest.mark.parametrize("answered", [lambda ms: False, lambda ms: 1030 <= ms <= 1100], ids=["never", "briefly"])
def test_an_address_that_stays_silent_has_an_outage_without_an_end(answered):
    outage = compute_outage(BEFORE, simulate_probes(answered, clock_s=500), 0, 0)
    assert not outage.ended
    assert outage.ms > 1800


def test_a_clock_error_never_gives_a_negative_outage():
    assert compute_outage(BEFORE, simulate_probes(lambda ms: ms >= 1002, clock_s=500), 0.005, 0.005).ms == 0


def test_an_address_that_one_gateway_cannot_probe_is_not_measured():
    assert compute_outage(BEFORE, ProbeRecord("10.0.0.100", "lan0"), 0, 0) == Outage("10.0.0.100", "lan0")
    assert compute_outage(simulate_probes(lambda ms: False), BEFORE, 0, 0).ms is None


def test_outage_measurement_is_less_precise_if_either_gateway_probes_with_arp():
    before = simulate_probes(lambda ms: ms <= 1090, method="neighbour", every_ms=100)
    outage = compute_outage(before, simulate_probes(lambda ms: ms >= 1100), 0, 0)
    assert (outage.method, outage.ms) == ("neighbour", 100)
    assert outage.resolution_ms >= 100


def test_the_longest_outage_is_the_largest_figure_of_the_guest_networks():
    outages = (
        Outage("10.0.0.100", "lan0", "ping", 176, 4),
        Outage("10.1.0.100", "lan1", "neighbour", 207, 100),
        Outage("192.0.2.9", "wan0", "neighbour", 436, 100),
    )
    longest = find_longest_outage([Failover("b", 9, outages)], uplinks=["wan0"])
    assert longest.as_probed() == {"ms": 207, "bound": "upper"}


def test_a_figure_is_no_finer_than_its_resolution() -> None:
    assert Outage("10.0.0.1", "lan0", "ping", 0.4, 9.2).as_probed() == {"ms": 10, "bound": "upper"}
    assert Outage("10.0.0.1", "lan0", "ping", 30, 4.5).as_probed() == {"ms": 30, "bound": None}


def test_a_probe_record_has_a_size_limit_and_keeps_its_longest_gap():
    after = simulate_probes(lambda ms: ms >= 1010 and ms % 10 == 0 and not 1500 < ms < 1700, clock_s=500)
    assert len(after.spans) == MAX_SPANS
    assert compute_outage(BEFORE, after, 0, 0).ms == 200


def test_the_fastest_message_in_each_direction_bounds_the_clock_offset():
    offset = ClockOffsetBounds()
    for way_s in (0.030, 0.0002, 0.008):
        offset = offset.narrow_by_outgoing_message(7200 + way_s).narrow_by_incoming_message(-7200 + 2 * way_s)
    assert offset.low <= 7200 <= offset.high
    assert offset.error == pytest.approx(0.0003)
