"""Polling, and a moment that outlives a process: by the boot clock, and only after another boot by the wall clock."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.linux import clock
from flask_hsmx_cluster.core.linux.clock import Moment

NOW = datetime(2030, 5, 6, tzinfo=UTC)


def set_clocks(monkeypatch, uptime_s=100.0, wall=NOW):
    monkeypatch.setattr(clock, "boot_time_s", lambda: uptime_s)
    monkeypatch.setattr(clock, "datetime", SimpleNamespace(now=lambda _: wall, fromisoformat=datetime.fromisoformat))


@pytest.mark.parametrize("power_of_two", [2**6, 2**11, 2**28])
def test_remaining_time_is_exact_at_any_uptime(power_of_two, monkeypatch):
    for step in range(100):
        set_clocks(monkeypatch, uptime_s=power_of_two - 30 + step * 0.0010001)
        assert Moment.after(70).left_s() == 70


@pytest.mark.parametrize("step_s", [3600, -400 * 86400])
def test_wall_clock_step_does_not_move_a_deadline_of_this_boot(step_s: int, monkeypatch: pytest.MonkeyPatch) -> None:
    set_clocks(monkeypatch)
    here = Moment.after(600)
    other_boot = replace(Moment.after(600), boot_id="another boot")
    set_clocks(monkeypatch, wall=NOW + timedelta(seconds=step_s))
    assert here.left_s() == 600
    assert other_boot.left_s() == 600 - step_s


def test_past_moment_has_a_negative_remaining_time(monkeypatch) -> None:
    set_clocks(monkeypatch)
    assert Moment.after(-5).left_s() == -5
    with pytest.raises(ValueError):
        Moment("another boot", 0, "yesterday").left_s()


@pytest.mark.parametrize(("timeout_s", "expected"), [(-1, [0]), (0, [0]), (4, [0, 2, 4]), (5, [0, 2, 4, 6])])
def test_polling_makes_an_attempt_at_once_and_one_that_ends_after_the_timeout(monkeypatch, timeout_s, expected):
    slept = []
    monkeypatch.setattr(clock, "time", SimpleNamespace(sleep=slept.append))
    monkeypatch.setattr(clock, "boot_time_s", lambda: sum(slept))
    assert [sum(slept) for _attempt in clock.poll(timeout_s, 2)] == expected
