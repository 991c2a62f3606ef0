"""The data pages in a browser: light and dark themes, phone width, keyboard use and live progress."""

from typing import Any

import pytest

from tests.browser.looks import VIEW_CASES, VIEWS, flaws

from ..web.conftest import PREFIX
from ..web.database import make_change, make_conflict, make_row
from ..web.real_agent import PEER_ID, RealAgent
from ..web.replies import (
    NOT_COMPARED,
    compared,
    data_status,
    dictate_running_action,
    make_running_comparison,
)
from .served_page import page, tolerates_open_sockets

__all__ = ["page"]
pytestmark = tolerates_open_sockets


def set_up_data_pages(agent: RealAgent) -> None:
    long = make_row(2, code="5f3a" * 12, note="x" * 400, minutes="Maria-Antonia von und zu Hohenlohe")
    agent.keep(PEER_ID, make_conflict(1), make_change(2, old={**long, "note": "y"}, new=long))


#: The room that a host's own header takes on a phone.
HOSTS_HEADER_PX = 150
PAGES = {
    "list": f"/quarantine?node={PEER_ID}",
    "row": f"/quarantine/row?node={PEER_ID}&id=2",
    "discard": f"/quarantine/many?action=discard&node={PEER_ID}&id=1&id=2",
    "verify": "/verify",
    "replace": "/replace",
}


@pytest.mark.parametrize("view", VIEW_CASES)
def test_data_pages_pass_the_contrast_width_and_label_checks(page: Any, with_database: RealAgent, view: str) -> None:
    set_up_data_pages(with_database)
    with_database.amend("status", peer={"role": "unknown"})
    page.set_viewport_size(VIEWS[view]["viewport"])
    page.emulate_media(color_scheme=VIEWS[view]["color_scheme"])
    for verified in (compared(), compared("public.voucher"), make_running_comparison()):
        with_database.dictate(verified=verified)
        for name, path in PAGES.items():
            page.goto(PREFIX + path)
            assert flaws(page) == {}, (name, view)
    page.goto(f"{PREFIX}/quarantine/row?node={PEER_ID}&id=1")
    page.get_by_role("button", name="Apply again").click()
    page.get_by_text("This change has a conflict").first.wait_for()
    assert flaws(page) == {}
    assert [complaint for complaint in page.complaints if "409" not in complaint] == []


def test_a_phone_shows_the_quarantines_first_row_without_scrolling(page: Any, with_database: RealAgent) -> None:
    set_up_data_pages(with_database)
    page.set_viewport_size({"width": 390, "height": 844})
    page.goto(PREFIX + PAGES["list"])
    row = page.locator(".hsmx-rows > li").first.bounding_box()
    assert row["y"] + row["height"] < page.viewport_size["height"] - HOSTS_HEADER_PX


def test_comparison_page_updates_until_the_comparison_ends(page: Any, paired: RealAgent) -> None:
    paired.amend("status", data=data_status())
    started = NOT_COMPARED | {"under_way": True, "began_at": "2030-05-06T07:08:09+00:00"}
    paired.dictate(verified=NOT_COMPARED, verify=lambda: paired.dictate(verified=started) or started)
    page.goto(PREFIX + "/verify")
    page.get_by_role("button", name="Compare now").click()
    page.get_by_text("Starting.").wait_for()
    paired.dictate(verified=make_running_comparison())
    page.get_by_text("280,000 of 360,100 rows").wait_for()
    bar = page.get_by_role("progressbar", name="Comparison")
    assert bar.evaluate("bar => [bar.value, bar.max]") == [280000, 360100]
    paired.dictate(verified=compared())
    page.get_by_text("Both gateways have the same data.").wait_for()
    page.get_by_role("button", name="Compare now").wait_for()
    call_count = len(paired.calls)
    page.wait_for_timeout(2500)
    assert len(paired.calls) == call_count, "what is over is not asked for"
    assert page.complaints == []


def test_select_all_ticks_every_row_of_the_page(page: Any, with_database: RealAgent) -> None:
    set_up_data_pages(with_database)
    page.goto(f"{PREFIX}/quarantine?node={PEER_ID}")
    everything = page.get_by_label("Select all on this page")
    boxes = page.locator("input[name=id]")
    everything.check()
    assert [box.is_checked() for box in boxes.all()] == [True, True]
    boxes.first.uncheck()
    assert not everything.is_checked()
    everything.check()
    page.get_by_role("button", name="Discard selected").click()
    page.get_by_text("Discard 2 changes?").wait_for()
    assert page.complaints == []


def test_running_bulk_action_updates_its_progress_and_can_be_stopped(page: Any, with_database: RealAgent) -> None:
    set_up_data_pages(with_database)
    state = dictate_running_action(with_database, "discard")
    page.goto(f"{PREFIX}/quarantine?node={PEER_ID}")
    page.get_by_role("link", name="Discard all").click()
    page.get_by_role("button", name="Discard", exact=True).click()
    page.get_by_text("30,000 of 120,000").wait_for()
    state["done"] = 60000
    page.get_by_text("60,000 of 120,000").wait_for()
    page.get_by_role("button", name="Stop").click()
    page.get_by_text("60,000 changes were discarded. The action was stopped.").wait_for()
    assert page.complaints == []


def test_quarantined_rows_are_selected_and_discarded_by_keyboard(page: Any, with_database: RealAgent) -> None:
    set_up_data_pages(with_database)
    page.goto(f"{PREFIX}/quarantine?node={PEER_ID}")
    page.locator("input[name=id]").first.focus()
    page.keyboard.press("Space")
    page.get_by_role("button", name="Discard selected").focus()
    page.keyboard.press("Enter")
    page.get_by_text("Discard 1 change?").wait_for()
    page.get_by_role("button", name="Discard", exact=True).focus()
    page.keyboard.press("Enter")
    page.get_by_text("1 change was discarded.").wait_for()
    assert with_database.list_states(PEER_ID) == ["discarded", "kept"]
    assert page.complaints == []
