"""When the weekly window opens."""

from datetime import datetime

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.rehearsal.window import Window


def find_next_opening(now, day="tuesday", time="04:00", zone="Europe/Brussels", used=()):
    window = Window(day, time, zone, True, "anna", "2026-01-01T00:00:00+00:00")
    return window.find_next_start_time(datetime.fromisoformat(f"{now}+00:00"), used).isoformat()[:16]


@pytest.mark.parametrize(
    ("now", "opens"),
    [
        ("2026-05-25T12:00", "2026-05-26T02:00"),
        ("2026-05-26T02:59", "2026-05-26T02:00"),
        ("2026-05-26T03:00", "2026-06-02T02:00"),
        ("2026-12-21T12:00", "2026-12-22T03:00"),
    ],
)
def test_weekly_rehearsal_window_is_open_for_one_hour_from_its_local_start_time(now, opens):
    assert find_next_opening(now) == opens


def test_weekly_rehearsal_window_stays_open_past_midnight():
    assert find_next_opening("2026-05-27T00:10", time="23:30", zone="UTC") == "2026-05-26T23:30"


def test_weekday_of_the_rehearsal_window_is_interpreted_in_its_own_time_zone():
    assert find_next_opening("2026-05-25T12:00", zone="Pacific/Auckland") == "2026-05-25T16:00"


def test_weekly_window_does_not_reopen_after_its_rehearsal_has_run():
    assert find_next_opening("2026-05-26T02:10", used=("2026-05-26T02:00:00+00:00",)) == "2026-06-02T02:00"


def test_daylight_saving_change_neither_skips_nor_repeats_the_weekly_rehearsal_window():
    assert find_next_opening("2026-03-28T12:00", "sunday", "02:30") == "2026-03-29T01:30"
    assert find_next_opening("2026-10-24T12:00", "sunday", "02:30") == "2026-10-25T00:30"
    assert find_next_opening("2026-10-25T01:31", "sunday", "02:30") == "2026-11-01T01:30"


@pytest.mark.parametrize("zone", ["", "Mars/Olympus", "../zone.tab", "Europe", "zone.tab", "a\0b"])
def test_rehearsal_window_with_an_unknown_time_zone_is_refused(zone):
    with pytest.raises(RequestRefused, match="does not know the time zone"):
        find_next_opening("2026-05-25T12:00", zone=zone)


def test_window_stays_shut_while_the_clock_is_earlier_than_its_approval():
    assert find_next_opening("1970-01-06T03:10") == "2026-01-06T03:00"
