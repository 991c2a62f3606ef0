"""Makes the manual's pictures: ``python -m tests.manual.pictures``, as root.

Status and history are those of the real demo. The forms are served by simulated gateways.
"""

from typing import Any

from tests.browser.pictures import every_page, every_real_page, show_as

from .pages import DOCS

#: The file, its view and its height in pixels, by state. Each shows the active gateway's status page.
PICTURES = {"healthy": ("status.png", "light", 572), "active_dead": ("gateway-dead.png", "dark", 772)}
#: The state and the height of each form, by its page.
FORMS = {
    "create": ("no-cluster", 772),
    "join": ("no-cluster", 772),
    "settings": ("healthy", 1100),
    "quarantine": ("quarantine", 772),
}


def save(page: Any, file: str, view: str, height: int) -> None:
    show_as(page, view)
    page.set_viewport_size({"width": 1280, "height": height})
    page.screenshot(path=DOCS / "pictures" / file, animations="disabled")


def save_forms() -> None:
    for name, (state, height) in FORMS.items():
        for _title, page in every_page([state], ["light"], [name]):
            save(page, f"{name}.png", "light", height)


if __name__ == "__main__":
    save_forms()
    for sight, name, page in every_real_page(PICTURES):
        if sight.statuses[name]["node"]["role"] == "active":
            save(page, *PICTURES[sight.state])
            if sight.state == "active_dead":  # the last state, so it lasts
                page.goto(f"{sight.urls[name]}/network/cluster/history")
                link = page.locator("#incidents a[href*='/incidents/']").first.get_attribute("href")
                page.goto(sight.urls[name] + link)
                save(page, "incident.png", "light", 772)
