"""Makes the README's pictures, with the fake agent's sample data: ``python -m tests.manual.pictures``."""

from __future__ import annotations

from tests.browser.pictures import every_page

from .pages import DOCS

#: The file for each state and view of the status page.
PICTURES = {"healthy.status.light": "status.png", "dead.status.dark": "gateway-dead.png"}

if __name__ == "__main__":
    for title, page in every_page(["healthy", "dead"], ["light", "dark"], ["status"]):
        if title in PICTURES:
            page.set_viewport_size({"width": 1280, "height": 776})
            page.reload()  # now with the cookie that names the time zone
            page.screenshot(path=DOCS / PICTURES[title], animations="disabled")
