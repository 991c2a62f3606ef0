"""How much writers are slowed while the other gateway does not catch up, in a model of both."""

from dataclasses import dataclass, field

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flask_hsmx_cluster.replication.failover.throttle import (
    CATCH_UP_TARGET_S,
    MAX_DELAY_MS,
    THROTTLE_TIMEOUT_S,
    WriteThrottle,
)

LOOK_INTERVAL_S = 0.2
BYTES = 300.0  #: WAL bytes per transaction


@dataclass
class ThrottleModel:
    """A simulation of busy clients, and of a follower that applies their writes.

    :param clients: the number of clients.
    :param each_s: what one of their transactions takes unless it is slowed, s.
    :param applies: transactions that the other gateway applies in a second.
    :param behind: transactions that it has still to apply.
    :param told_every: the follower reports its position once in this many polls.
    """

    clients: int
    each_s: float
    applies: float
    behind: float
    told_every: int = 1
    written: float = 1e9
    delays: list[int] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.throttle = WriteThrottle()
        self.applied = self.written - self.behind * BYTES
        self.told = self.applied

    @property
    def seconds(self) -> float:
        return len(self.delays) * LOOK_INTERVAL_S

    def rate(self, ms: float) -> float:
        """Return how many transactions all clients together write in a second."""
        return self.clients / (self.each_s + ms / 1000)

    def step(self) -> int:
        number = len(self.delays)
        if number % self.told_every == 0:
            self.told = self.applied
        ms = self.throttle.update(number * LOOK_INTERVAL_S, int(self.written), int(self.told))
        self.delays.append(ms)
        self.written += self.rate(ms) * LOOK_INTERVAL_S * BYTES
        self.applied = min(self.written, self.applied + self.applies * LOOK_INTERVAL_S * BYTES)
        return ms

    def until_caught_up(self, most_s: float) -> None:
        """Run until all writes up to the last poll are applied, which is when commits become synchronous."""
        while True:
            before = self.written
            self.step()
            assert all(0 <= ms <= MAX_DELAY_MS for ms in self.delays)
            assert self.seconds < most_s, "it does not catch up"
            if self.applied >= before:
                return


@pytest.mark.slow
@given(
    clients=st.integers(1, 16),
    each_s=st.floats(0.0002, 0.01),
    share=st.floats(0.02, 1),
    behind_s=st.floats(0, 20),
    told_every=st.integers(1, 10),
)
def test_write_throttling_lets_a_replica_at_half_speed_catch_up_in_time(
    clients: int, each_s: float, share: float, behind_s: float, told_every: int
) -> None:
    """The limit is twice the catch-up time without any writers, plus some seconds."""
    slowest = clients / (each_s + MAX_DELAY_MS / 1000)
    fastest = clients / each_s
    applies = 2 * slowest + share * max(0.0, fastest - 2 * slowest)
    model = ThrottleModel(clients, each_s, applies, behind_s * applies, told_every)
    learnt_s = (told_every + 8) * LOOK_INTERVAL_S  # until the delay is at its maximum
    written_meanwhile = fastest * (CATCH_UP_TARGET_S + learnt_s)
    model.until_caught_up(CATCH_UP_TARGET_S + learnt_s + 2 * (behind_s + written_meanwhile / applies))


@pytest.mark.slow
def test_slow_replica_never_catches_up_without_write_throttling() -> None:
    """Shows that the model needs the throttle."""
    model = ThrottleModel(clients=4, each_s=0.0015, applies=1600, behind=3000)
    model.throttle.update = lambda *_: 0  # type: ignore[method-assign]
    with pytest.raises(AssertionError, match="does not catch up"):
        model.until_caught_up(600)
    assert model.written - model.applied > 3000 * BYTES


@given(clients=st.integers(1, 16), each_s=st.floats(0.001, 0.05), behind=st.floats(0, 100_000))
def test_throttle_stays_off_if_the_follower_catches_up_anyway(clients: int, each_s: float, behind: float) -> None:
    model = ThrottleModel(clients, each_s, 0, behind)
    model.applies = model.rate(0) + behind / (CATCH_UP_TARGET_S - 1)
    model.until_caught_up(CATCH_UP_TARGET_S + 1)
    assert set(model.delays) == {0}


def test_throttle_ends_when_the_follower_is_caught_up_synchronous_or_absent() -> None:
    for applied in (2500, 2000, None):
        throttle = WriteThrottle()
        for step in range(20):
            throttle.update(step * LOOK_INTERVAL_S, 2000, 500)
        assert throttle.ms == MAX_DELAY_MS
        assert throttle.update(4, 2500, applied) == 0
        assert throttle.update(4.2, 9000, 2500) == 0, "and it begins with a line of its own"


def test_write_throttling_is_suspended_while_the_replica_makes_no_progress() -> None:
    throttle = WriteThrottle()
    at = 0.0
    while at < THROTTLE_TIMEOUT_S:
        throttle.update(at, int(10_000 + at * 1000), 5000)
        at += LOOK_INTERVAL_S
    assert throttle.ms == MAX_DELAY_MS
    assert throttle.update(at + LOOK_INTERVAL_S, 50_000, 5000) == 0
    assert throttle.update(at + 100, 99_000, 5000) == 0
    assert throttle.update(at + 101, 100_000, 96_000) > 0, "it goes on, and has reached a new low"
