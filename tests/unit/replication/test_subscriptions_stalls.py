"""When a stream whose worker fails is replaced from a snapshot."""

from flask_hsmx_cluster.replication.failover.subscriptions import ApplyStallDetector, SubscriptionState


def stream(position: int, errors: int) -> list[SubscriptionState]:
    return [SubscriptionState("main", True, None, f"0/{position}", "0/0", errors, errors)]


def test_apply_errors_do_not_count_as_a_stall_while_replication_makes_progress() -> None:
    stalls = ApplyStallDetector()
    assert not any(stalls.observe(stream(second, 5 * second), second) for second in range(9))


def test_repeated_resyncs_at_the_same_wal_position_wait_increasingly_long() -> None:
    stalls = ApplyStallDetector()
    attempts = [
        second
        for second in range(500)
        if stalls.observe(stream(1, 5 * second), second) and stalls.take_streams_due_for_resync(second)
    ]
    assert attempts == [1, 61, 181, 421]
