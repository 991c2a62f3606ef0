"""The firmware's pages, the cluster pages among them, in a browser: light, dark, phone, keyboard."""

from collections.abc import Iterator
from typing import Any

import pytest

from ..web.real_agent import PEER_ID
from .looks import VIEW_CASES, VIEWS, flaws
from .sample_firmware import CLUSTER, PAGES, logged_in

ROW = f"quarantine/row?id=1&node={PEER_ID}"
PAGES += [
    CLUSTER + part
    for part in (
        "events",
        "quarantine",
        ROW,
        "verify",
        "replace",
        "files",
        "firewall",
        "renewal",
        "notifications",
        "coverage",
    )
]


@pytest.fixture
def page(browser: Any, firmware: str) -> Iterator[Any]:
    page = logged_in(browser, firmware, **VIEWS["desktop, light"])
    yield page
    page.context.close()


@pytest.mark.parametrize("view", VIEW_CASES)
def test_every_firmware_page_renders_without_layout_faults(browser: Any, firmware: str, view: str) -> None:
    page = logged_in(browser, firmware, **VIEWS[view])
    complaints: list[str] = []
    page.on("console", lambda message: complaints.append(f"{page.url}: {message.text}"))
    page.on("pageerror", lambda error: complaints.append(f"{page.url}: {error}"))
    faults = {}
    for path in PAGES:
        page.goto(firmware + path)
        if wrong := flaws(page):
            faults[path] = wrong
    page.context.close()
    assert not faults
    assert not complaints


def test_login_page_renders_without_layout_faults(browser: Any, firmware: str) -> None:
    for options in VIEWS.values():
        context = browser.new_context(**options)
        page = context.new_page()
        page.goto(firmware + "/login")
        assert not flaws(page)
        context.close()


def test_first_tab_key_press_focuses_the_link_that_skips_the_navigation(page: Any) -> None:
    page.keyboard.press("Tab")
    assert page.evaluate("document.activeElement.textContent") == "Skip to the content"
    page.keyboard.press("Enter")
    page.keyboard.press("Tab")
    assert page.evaluate("document.activeElement.closest('main') !== null")


def test_the_menu_of_a_phone_opens_with_the_keyboard(browser: Any, firmware: str) -> None:
    page = logged_in(browser, firmware, **VIEWS["phone, light"])
    assert not page.is_visible("nav[aria-label=Pages]")
    page.focus(".menu-button")
    page.keyboard.press("Enter")
    assert page.get_attribute(".menu-button", "aria-expanded") == "true"
    page.click("nav[aria-label=Pages] >> text=Vouchers")
    page.wait_for_url("**/vouchers")
    page.context.close()


def test_navigation_is_visible_with_javascript_disabled(browser: Any, firmware: str) -> None:
    page = logged_in(browser, firmware, **VIEWS["phone, light"], java_script_enabled=False)
    assert page.is_visible("nav[aria-label=Pages]")
    page.context.close()


def test_vouchers_are_made_with_the_keyboard_alone(page: Any, firmware: str) -> None:
    page.goto(firmware + "/vouchers")
    page.focus("#count")
    page.keyboard.press("Control+A")
    page.keyboard.type("3")
    page.keyboard.press("Enter")
    page.wait_for_selector("text=3 vouchers created")
