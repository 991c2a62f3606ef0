"""The loop's selector: descriptors, and calls from other threads."""

import os
import threading
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.heartbeat.selector import CALLS_PER_TURN, Selector
from flask_hsmx_cluster.errors import ClusterError
from tests.support.waiting import within


@pytest.fixture
def poll() -> Selector:
    return Selector()


def run_one_turn(poll: Selector, timeout_s: float = 5.0) -> int:
    """Run one turn of the selector, and return the number of ready readers."""
    ready = poll.wait(timeout_s)
    for reader in ready:
        reader()
    poll.run_calls()
    return len(ready)


def test_timed_out_call_is_not_run_later(poll: Selector) -> None:
    done: list[int] = []
    with pytest.raises(TimeoutError):
        poll.call(lambda: done.append(1), timeout_s=0.01)
    run_one_turn(poll)
    assert not done


def test_call_returns_its_result_or_raises_its_exception(poll: Selector) -> None:
    results: list[object] = []

    def ask() -> None:
        results.append(poll.call(lambda: 7))
        with pytest.raises(ZeroDivisionError):
            poll.call(lambda: 1 / 0)
        results.append("raised")

    other = threading.Thread(target=ask)
    other.start()
    while other.is_alive():
        run_one_turn(poll, 0.1)
    assert results == [7, "raised"]


def test_calls_fail_at_once_after_close(poll: Selector) -> None:
    failed: list[ClusterError] = []

    def ask() -> None:
        with pytest.raises(ClusterError) as refused:
            poll.call(lambda: None, timeout_s=60)
        failed.append(refused.value)

    waiting = threading.Thread(target=ask)
    waiting.start()
    assert within(10, lambda: bool(poll._calls))
    poll.close()
    waiting.join()
    ask()
    assert [error.message for error in failed] == ["The agent is stopping."] * 2


def test_many_queued_calls_do_not_keep_the_loop_from_reading_sockets(poll: Selector) -> None:
    done: list[int] = []
    for number in range(CALLS_PER_TURN + 1):
        with pytest.raises(TimeoutError):
            poll.call(lambda: None, timeout_s=0)
        poll._calls[-1] = (lambda number=number: done.append(number), type(poll._calls[-1][1])())  # type: ignore[misc]
    run_one_turn(poll)
    assert len(done) == CALLS_PER_TURN
    assert run_one_turn(poll) == 1, "the rest ends the next wait at once"
    assert len(done) == CALLS_PER_TURN + 1, "the rest ends the next wait at once"


def test_wait_interrupted_by_a_stop_signal_still_returns_ready_readers(poll: Selector) -> None:
    """An interrupted poll that has timed out returns nothing, although messages wait (``stalls``)."""
    answers: list[list[tuple[int, int]]] = [[], [(7, 1)]]
    read: list[int] = []
    poll._epoll = SimpleNamespace(poll=lambda _timeout, _most: answers.pop(0))  # type: ignore[assignment]
    poll._readers[7] = lambda: read.append(7)
    for reader in poll.wait(0.1):
        reader()
    assert read == [7]


def test_registering_a_descriptor_twice_or_registering_none_is_harmless(poll: Selector) -> None:
    number = os.eventfd(1)
    poll.register_once(None, lambda: None)
    poll.register_once(number, lambda: None)
    poll.register_once(number, lambda: None)
    assert len(poll.wait(1)) == 1
    os.close(number)
