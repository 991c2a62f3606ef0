"""Makes the README's pictures of the real demo: ``python -m tests.manual.pictures``, as root."""

from __future__ import annotations

from tests.browser.pictures import every_real_page, show_as

from .pages import DOCS

#: The file, its view and its height in pixels, by state. Each shows the active gateway's status page.
PICTURES = {"healthy": ("status.png", "light", 840), "active_dead": ("gateway-dead.png", "dark", 772)}

if __name__ == "__main__":
    for sight, name, page in every_real_page(PICTURES):
        if sight.statuses[name]["node"]["role"] == "active":
            file, view, height = PICTURES[sight.state]
            show_as(page, view)
            page.set_viewport_size({"width": 1280, "height": height})
            page.screenshot(path=DOCS / file, animations="disabled")
