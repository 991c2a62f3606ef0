"""Makes the manual's pictures of the real demo: ``python -m tests.manual.pictures``, as root."""

from typing import Any

from tests.browser.pictures import every_real_page, show_as

from .pages import DOCS

#: The file, its view and its height in pixels, by state. Each shows the active gateway's status page.
PICTURES = {"healthy": ("status.png", "light", 572), "active_dead": ("gateway-dead.png", "dark", 772)}


def save(page: Any, file: str, view: str, height: int) -> None:
    show_as(page, view)
    page.set_viewport_size({"width": 1280, "height": height})
    page.screenshot(path=DOCS / "pictures" / file, animations="disabled")


if __name__ == "__main__":
    for sight, name, page in every_real_page(PICTURES):
        if sight.statuses[name]["node"]["role"] == "active":
            save(page, *PICTURES[sight.state])
            if sight.state == "active_dead":  # the last state, so it lasts
                page.goto(f"{sight.urls[name]}/network/cluster/history")
                link = page.locator("#incidents a[href*='/incidents/']").first.get_attribute("href")
                page.goto(sight.urls[name] + link)
                save(page, "incident.png", "light", 772)
