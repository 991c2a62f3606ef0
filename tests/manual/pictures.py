"""Makes the README's pictures, with the fake agent's sample data: ``python -m tests.manual.pictures``."""

from __future__ import annotations

from tests.browser.pictures import every_page

from .pages import DOCS

#: For each page: its state, and the height of the picture in pixels.
PICTURES = {"status": ("healthy", 1000), "incident": ("failed-over", 860)}

if __name__ == "__main__":
    for name, (state, height) in PICTURES.items():
        for _title, page in every_page([state], ["light"], [name]):
            page.set_viewport_size({"width": 1280, "height": height})
            page.screenshot(path=DOCS / f"{name}.png", animations="disabled")
