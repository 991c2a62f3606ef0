"""The weekly window as people type it."""

from typing import Any

import pytest

from flask_hsmx_cluster.rehearsal.window import normalise_time, normalise_zone

from .conftest import PREFIX
from .real_agent import RealAgent


@pytest.mark.parametrize("typed", ["04:00", "4:00", " 4.00 ", "0400", "4h", "4h00", "04:00:00", "4 AM", "4:00 Uhr"])
def test_common_spellings_of_a_time_are_accepted(typed: str) -> None:
    assert normalise_time(typed) == "04:00"


@pytest.mark.parametrize(("typed", "time"), [("4:30 p.m.", "16:30"), ("12 am", "00:00"), ("12pm", "12:00")])
def test_the_twelve_hour_clock_is_understood(typed: str, time: str) -> None:
    assert normalise_time(typed) == time


@pytest.mark.parametrize("typed", ["", "4", "24:00", "4:60", "4.5", "16 pm", "04:00:30", "4-5"])
def test_an_invalid_time_is_refused(typed: str) -> None:
    assert normalise_time(typed) == typed


@pytest.mark.parametrize(("typed", "zone"), [("america/new york", "America/New_York"), ("GMT+1", "GMT+1")])
def test_time_zone_names_are_case_insensitive_but_not_guessed(typed: str, zone: str) -> None:
    assert normalise_zone(typed) == zone


def test_web_page_cli_and_rest_api_normalise_the_rehearsal_time_window_identically(
    client: Any, run: Any, paired: RealAgent
) -> None:
    def allow(day: str, time: str, zone: str, **_more: Any) -> dict[str, Any]:
        windows.append((day, time, zone))
        return {"window": None, "delivered": True}

    windows: list[tuple[str, str, str]] = []
    paired.dictate(rehearsal_allow=allow)
    typed = {"day": "monday", "time": "4:00", "zone": "utc"}
    client.post(f"{PREFIX}/rehearsal/window", data=typed)
    client.post(f"{PREFIX}/api/rehearsal/allow", json=typed, headers={"X-HSMX-Cluster": "1"})
    run("rehearsal", "allow", "Monday", "4:00", "--zone", "utc")
    assert windows == [("monday", "04:00", "UTC")] * 3
