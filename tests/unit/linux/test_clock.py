"""A moment that outlives a process: by the boot clock, and only after another boot by the wall clock."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from flask_hsmx_cluster.core.linux import clock
from flask_hsmx_cluster.core.linux.clock import Moment


@pytest.mark.parametrize("step_s", [3600, -400 * 86400])
def test_wall_clock_step_does_not_move_a_deadline_of_this_boot(step_s: int, monkeypatch: pytest.MonkeyPatch) -> None:
    here = Moment.after(600)
    other_boot = replace(Moment.after(600), boot_id="another boot")

    class Stepped(datetime):
        @classmethod
        def now(cls, tz: object = None) -> datetime:  # type: ignore[override]
            return datetime.now(UTC) + timedelta(seconds=step_s)

    monkeypatch.setattr(clock, "datetime", Stepped)
    assert 590 < here.left_s() <= 600
    assert other_boot.left_s() == pytest.approx(600 - step_s, abs=10)


def test_past_moment_has_a_negative_remaining_time() -> None:
    assert -6 < Moment.after(-5).left_s() <= -5
    with pytest.raises(ValueError):
        Moment("another boot", 0, "yesterday").left_s()
