"""The demo without root, clicked through. ``HSMX_SCREENSHOTS`` names a directory for a picture of each step."""

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.testing import get_pair
from sample_app.demo.simulation import create_app
from sample_app.firmware.models import db

from .admin import CLUSTER, PATIENCE_MS, SETTINGS, keep, logged_in, save
from .conftest import serving
from .looks import VIEWS, flaws

READY = ".hsmx-ready.hsmx-ok"
#: Whether the middle of an element is on the screen, and nothing covers it.
IS_IN_SIGHT = """(selector) => {
  const node = document.querySelector(selector);
  const {x, y, width, height} = node.getBoundingClientRect();
  return node.contains(document.elementFromPoint(x + width / 2, y + height / 2));
}"""


@pytest.fixture
def address(tmp_path: Path) -> Iterator[str]:
    app = create_app(tmp_path)
    with get_pair(app), serving(app) as address:
        yield address
    with app.app_context():
        db.engine.dispose()


def test_a_failover_a_split_brain_a_rehearsal_and_a_new_virtual_ip(browser: Any, address: str) -> None:
    errors: list[str] = []
    requested: list[str] = []
    with contextlib.closing(browser.new_context(**VIEWS["desktop, light"])) as context:
        context.set_default_timeout(PATIENCE_MS)
        context.on("weberror", lambda error: errors.append(str(error.error)))
        context.on("request", lambda request: requested.append(request.url))
        page = logged_in(context, address)
        fail_over(page)
        split_and_mend(page, context.new_page(), address)
        rehearse(page, address)
        change_virtual_ip(page, address)
        see_each_answer_on_a_phone(page, address)
    assert not errors
    assert [url for url in requested if not url.startswith((f"{address}/", "data:"))] == []


def inspect(page: Any, step: str) -> None:
    page.wait_for_load_state()
    if directory := os.environ.get("HSMX_SCREENSHOTS"):
        page.screenshot(path=Path(directory, f"{step}.png"), full_page=True)
    text = page.inner_text("body")
    assert "This pair is simulated." in text
    assert not re.findall(r".*\d\sms\b.*", text)
    assert not flaws(page)


def fail_over(page: Any) -> None:
    page.wait_for_selector(READY)
    inspect(page, "1-status")
    page.click("a:has-text('Fail over')")
    page.click("dialog[open] button:has-text('Fail over')")
    page.get_by_text("gateway-b is active now.").wait_for()
    page.wait_for_selector(".served:has-text('gateway-b')")
    page.wait_for_selector(READY)
    inspect(page, "2-failed-over")


def split_and_mend(page: Any, lab: Any, address: str) -> None:
    lab.goto(address + page.get_attribute("#hsmx-simulated >> text=Lab page", "href"))
    lab.wait_for_selector("#box-b.active")
    lab.wait_for_selector("#box-a.passive")
    lab.click("text=Cause a split-brain")
    lab.wait_for_selector("#split")
    inspect(lab, "3-split-brain")
    page.click("nav >> text=Vouchers")
    for gateway in "AB":
        page.click(f"#hsmx-simulated >> text=Gateway {gateway}")
        page.wait_for_selector(f".served:has-text('gateway-{gateway.lower()}')")
        page.fill("#count", "2")
        page.press("#count", "Enter")
        page.get_by_text("2 vouchers created.").wait_for()
    lab.click("button:text('Repair everything')")
    lab.wait_for_selector(".gateway.passive")
    lab.close()
    page.goto(address + CLUSTER)
    page.wait_for_selector("[data-part=actions] a[href*=quarantine]")
    inspect(page, "4-repaired")
    page.click("[data-part=actions] a[href*=quarantine]")
    page.wait_for_selector("option:text-is('public.voucher (2)')", state="attached")
    inspect(page, "5-quarantine")


def rehearse(page: Any, address: str) -> None:
    page.goto(address + CLUSTER)
    page.wait_for_selector(READY)
    page.click("main >> a:text-is('Rehearsal')")
    inspect(page, "6-rehearsal-plan")
    page.click("button:text('Begin the rehearsal')")
    page.wait_for_selector("#hsmx-sheet:not([data-running])")
    page.wait_for_selector("h1:has-text('passed')")
    inspect(page, "7-rehearsal")
    page.emulate_media(media="print")
    assert not re.findall("Log out|Vouchers", page.inner_text("body")), "a printed sheet has no menu"
    page.emulate_media(media="screen")


def change_virtual_ip(page: Any, address: str) -> None:
    page.goto(address + SETTINGS)
    page.fill("#vip0-address", "10.0.0.101/24")
    save(page)
    inspect(page, "8-new-virtual-ip")
    assert page.evaluate("[...document.links].every((link) => link.origin === location.origin)")
    keep(page)
    page.click("#hsmx-simulated >> text=Lab page")
    page.wait_for_selector("#badge:not(.nobody):has-text('10.0.0.101')")
    inspect(page, "9-lab")


def see_each_answer_on_a_phone(page: Any, address: str) -> None:
    page.set_viewport_size({"width": 390, "height": 844})
    page.goto(address + SETTINGS)
    page.click("button[value=fetch_interfaces]")
    wait_until_in_sight(page, "[data-focus] li")
    page.fill("#interfaces-0-other", "10.0.0.222.2/24")
    page.click("button:text-is('Save')")
    wait_until_in_sight(page, "#interfaces-0-other-messages")
    page.fill("#interfaces-0-other", "10.0.0.2/24\n10.0.0.22/24")
    save(page)
    wait_until_in_sight(page, "[data-trial] button", "[data-seconds]", "[data-flash]", "[data-focus] li")
    keep(page)
    wait_until_in_sight(page, "[data-flash]")


def wait_until_in_sight(page: Any, *selectors: str) -> None:
    for selector in selectors:
        page.wait_for_selector(selector)
        page.wait_for_load_state()
        page.wait_for_function(IS_IN_SIGHT, arg=selector)
