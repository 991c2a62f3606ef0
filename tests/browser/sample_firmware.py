"""The sample firmware's pages, and its login."""

from typing import Any

from sample_app.firmware.navigation import NAVIGATION

PAGES = [item.path for _, items in NAVIGATION for item in items]
CLUSTER = next(path for path in PAGES if "cluster" in path)


def logged_in(browser: Any, firmware: str, **options: Any) -> Any:
    page = browser.new_context(**options).new_page()
    page.goto(firmware + "/login")
    page.fill("#user", "admin")
    page.fill("#password", "admin")
    page.keyboard.press("Enter")
    page.wait_for_url(firmware + "/")
    return page
