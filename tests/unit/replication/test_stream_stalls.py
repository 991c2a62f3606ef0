"""When a stream counts as stalled, how its retries back off, and when it is replaced from a snapshot."""

from itertools import pairwise

import pytest

from flask_hsmx_cluster.core.backoff import MAX_DELAY_S
from flask_hsmx_cluster.replication.checks.stream_stalls import ApplyStallDetector
from flask_hsmx_cluster.replication.streams.subscriptions import SubscriptionState


def stream(position: int, errors: int) -> list[SubscriptionState]:
    return [SubscriptionState("main", True, None, f"0/{position}", "0/0", errors, errors)]


def watch(stalls: ApplyStallDetector, seconds: range, pid: int | None, errors: int = 0, copy_errors: int = 0) -> str:
    for second in seconds:
        stalls.observe([SubscriptionState("main", True, pid, "0/1", "0/0", errors + copy_errors, errors)], second)
    return stalls.stall


def test_single_errors_are_no_stall() -> None:
    stalls = ApplyStallDetector()
    assert not any(watch(stalls, range(second, second + 1), 7, errors=second // 4) for second in range(30))
    assert stalls.retries.delay_s == 0


def test_errors_that_the_stream_gets_over_are_no_stall_however_often_they_come() -> None:
    """The first row of each new partition may arrive just before it."""
    stalls = ApplyStallDetector()
    for second in range(30):
        stalls.observe([SubscriptionState("main", True, 7, f"0/{second}", "0/0", second // 2, second // 2)], second)
        assert not stalls.stall
    for second in range(30, 35):
        stalls.observe(stream(30, second), second)
    assert stalls.stall == "failing"


def test_disabled_subscription_is_no_stall() -> None:
    stalls = ApplyStallDetector()
    for second in range(10):
        stalls.observe([SubscriptionState("main", False, None, "0/1", "0/0", 0)], second)
    assert not stalls.stall


def test_missing_worker_is_a_stall_that_backs_off_until_the_worker_runs() -> None:
    stalls = ApplyStallDetector()
    assert watch(stalls, range(3), None) == ""
    assert watch(stalls, range(3, 100), None) == "missing"
    assert stalls.retries.delay_s == MAX_DELAY_S
    assert watch(stalls, range(100, 103), 7) == ""
    assert stalls.retries.delay_s == 0


@pytest.mark.parametrize("copies", [False, True])
def test_stall_lasts_between_the_retries_of_a_failing_worker(copies: bool) -> None:
    stalls = ApplyStallDetector()
    errors = started_at = 0
    seen = set()
    for second in range(300):
        if second >= started_at + stalls.retries.delay_s:
            errors += 1
            started_at = second
        now = range(second, second + 1)
        stall = watch(stalls, now, 7, copy_errors=errors) if copies else watch(stalls, now, None, errors)
        seen |= {stall} if second > 5 else set()
    assert seen == {"failing"}
    assert errors < 25


def test_apply_errors_do_not_count_as_a_stall_while_replication_makes_progress() -> None:
    stalls = ApplyStallDetector()
    assert not any(stalls.observe(stream(second, 5 * second), second) for second in range(9))


@pytest.mark.parametrize(("took_s", "longest_s"), [(0, 25), (5, 25), (60, 300)])
def test_failing_resyncs_back_off_to_30_s_unless_they_would_occupy_the_active_gateway(
    took_s: int, longest_s: int
) -> None:
    stalls = ApplyStallDetector()
    attempts = []
    now = errors = failed_at = 0
    while now < 2000:
        now += 1
        if now >= failed_at + stalls.retries.delay_s:  # PostgreSQL starts the worker again
            errors, failed_at = errors + 1, now
        if stalls.observe(stream(1, errors), now) and stalls.take_streams_due_for_resync(now):
            attempts.append(now)
            now += took_s
            stalls.record_failed_resync(took_s, now)
    assert max(later - earlier for earlier, later in pairwise(attempts)) == attempts[-1] - attempts[-2] == longest_s
    assert (stalls.stall, stalls.retries.delay_s) == ("failing", MAX_DELAY_S)


def test_a_changed_link_lets_the_next_resync_begin_at_once() -> None:
    stalls = ApplyStallDetector()
    stalls.observe(stream(1, 0), 0)
    assert stalls.observe(stream(1, 5), 1)
    stalls.take_streams_due_for_resync(1)
    assert not stalls.observe(stream(1, 10), 2)
    stalls.retry_now()
    assert stalls.observe(stream(1, 15), 3)
