"""When a stream whose worker fails is replaced from a snapshot."""

from flask_hsmx_cluster.replication.failover.subscriptions import ApplyStallDetector, SubscriptionState


def stream(position: int, errors: int) -> list[SubscriptionState]:
    return [SubscriptionState("main", True, None, f"0/{position}", "0/0", errors, errors)]


def test_errors_of_an_advancing_stream_are_no_stall() -> None:
    stalls = ApplyStallDetector()
    assert not any(stalls.observe(stream(second, 5 * second), second) for second in range(9))


def test_resync_attempts_at_one_position_back_off() -> None:
    stalls = ApplyStallDetector()
    attempts = [
        second
        for second in range(500)
        if stalls.observe(stream(1, 5 * second), second) and stalls.claim_due_resyncs(second)
    ]
    assert attempts == [1, 61, 181, 421]
