"""What an administrator does in the browser, on the firmware of a lab."""

import os
import shutil
from typing import Any

import pytest

_MISSING = [name for name in ("ip", "bridge", "nft", "setpriv") if shutil.which(name) is None]
needs_lab = [
    pytest.mark.lab,
    pytest.mark.skipif(os.geteuid() != 0, reason="the lab needs root, for its network namespaces"),
    pytest.mark.skipif(bool(_MISSING), reason=f"not installed: {', '.join(_MISSING)}"),
]
CLUSTER = "/network/cluster/"
SETTINGS = CLUSTER + "?tab=settings"
#: A starved machine is given so long.
PATIENCE_MS = 120_000


def logged_in(context: Any, address: str) -> Any:
    page = context.new_page()
    page.goto(address + "/login")
    page.fill("#user", "admin")
    page.fill("#password", "admin")
    page.keyboard.press("Enter")
    page.wait_for_url(address + "/")
    page.click("nav >> text=Cluster settings")
    return page


def save(page: Any) -> None:
    page.wait_for_selector("[data-preview]:not([aria-busy]) dl")
    page.click("button:text-is('Save')")
    page.wait_for_selector("text=Saved as revision")


def keep(page: Any) -> None:
    page.click("button:text('Keep the settings')")
    page.get_by_text("is confirmed and stays in force").wait_for()
