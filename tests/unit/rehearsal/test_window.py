"""When the weekly window opens."""

from __future__ import annotations

from datetime import datetime

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.rehearsal.window import Window


def find_next_opening(now, day="tuesday", time="04:00", zone="Europe/Brussels", used=()):
    window = Window(day, time, zone, True, "anna", "2026-01-01T00:00:00+00:00")
    return window.next_opening(datetime.fromisoformat(f"{now}+00:00"), used).isoformat()[:16]


@pytest.mark.parametrize(
    ("now", "opens"),
    [
        ("2026-05-25T12:00", "2026-05-26T02:00"),
        ("2026-05-26T02:59", "2026-05-26T02:00"),
        ("2026-05-26T03:00", "2026-06-02T02:00"),
        ("2026-12-21T12:00", "2026-12-22T03:00"),
    ],
)
def test_the_window_is_open_for_an_hour_of_local_time(now, opens):
    assert find_next_opening(now) == opens


def test_the_window_stays_open_over_midnight():
    assert find_next_opening("2026-05-27T00:10", time="23:30", zone="UTC") == "2026-05-26T23:30"


def test_the_windows_day_is_that_of_its_time_zone():
    assert find_next_opening("2026-05-25T12:00", zone="Pacific/Auckland") == "2026-05-25T16:00"


def test_a_used_window_does_not_open_again():
    assert find_next_opening("2026-05-26T02:10", used=("2026-05-26T02:00:00+00:00",)) == "2026-06-02T02:00"


def test_a_change_of_summer_time_neither_skips_nor_doubles_the_window():
    assert find_next_opening("2026-03-28T12:00", "sunday", "02:30") == "2026-03-29T01:30"
    assert find_next_opening("2026-10-24T12:00", "sunday", "02:30") == "2026-10-25T00:30"
    assert find_next_opening("2026-10-25T01:31", "sunday", "02:30") == "2026-11-01T01:30"


@pytest.mark.parametrize("zone", ["", "Mars/Olympus", "../zone.tab", "Europe", "zone.tab", "a\0b"])
def test_an_unknown_zone_is_refused(zone):
    with pytest.raises(RequestRefused, match="does not know the time zone"):
        find_next_opening("2026-05-25T12:00", zone=zone)
