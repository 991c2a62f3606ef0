"""Takes a screenshot of every page in every state: ``python -m tests.browser.pictures DIR [--language de]``.

The files are named ``STATE.PAGE.VIEW.png``. The sample firmware serves the pages, and the fake agent plays the states.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from sample_app.firmware import create_app

from ..support.chromium import chromium
from ..web.fake_agent import FakeAgent
from ..web.scenes import SCENES, pages
from .conftest import serving

ZONE = "Europe/Brussels"
VIEWS: dict[str, dict[str, Any]] = {
    "light": {"viewport": {"width": 1280, "height": 860}, "color_scheme": "light"},
    "dark": {"viewport": {"width": 1280, "height": 860}, "color_scheme": "dark"},
    "phone": {"viewport": {"width": 390, "height": 844}, "color_scheme": "light"},
}


def signed_in(browser: Any, address: str, **options: Any) -> Any:
    """Return a browser context of the firmware's administrator."""
    context = browser.new_context(base_url=address, **options)
    context.set_default_timeout(180_000)  # a starved machine
    page = context.new_page()
    page.goto("/login")
    page.fill("#user", "admin")
    page.fill("#password", "admin")
    page.keyboard.press("Enter")
    page.wait_for_url(f"{address}/")
    page.close()
    return context


def every_page(
    states: Collection[str] = SCENES,
    views: Collection[str] = VIEWS,
    names: Collection[str] = (),
    language: str = "en",
) -> Iterator[tuple[str, Any]]:
    """Yield ``STATE.PAGE.VIEW`` and the open page, for each page that exists in a state."""
    with tempfile.TemporaryDirectory() as folder, chromium() as browser:
        app = create_app(
            {
                "FIRMWARE_STATE_DIR": Path(folder),
                "FIRMWARE_NAME": "gateway-a",
                "HSMX_CLUSTER_STATE_DIR": folder,
                "SQLALCHEMY_DATABASE_URI": f"sqlite:///{folder}/firmware.sqlite",
                "HSMX_CLUSTER_LANGUAGE": language,
                # It is never opened, but makes the pages about data appear.
                "HSMX_CLUSTER_DATABASE_URL": "postgresql:///firmware",
            }
        )
        with serving(app) as address:
            tabs = {
                view: signed_in(browser, address, timezone_id=ZONE, bypass_csp=True, **VIEWS[view]).new_page()
                for view in views
            }
            for page in tabs.values():
                page.context.add_cookies([{"name": "hsmx_zone", "value": ZONE, "url": f"{address}/network/cluster/"}])
            wanted = {name: path for name, path in pages(app).items() if not names or name in names}
            for state in states:
                SCENES[state](agent := FakeAgent())
                with agent.listening(Path(folder, "agent.sock")):
                    for name, path in wanted.items():
                        answer = next(iter(tabs.values())).request.get(path, max_redirects=0)
                        if answer.status == 500:  # the endpoints for monitors answer 503 on purpose
                            raise SystemExit(f"{path} fails in the state {state}")
                        for view, page in tabs.items() if answer.ok and b"data-hsmx" in answer.body() else ():
                            page.goto(path)
                            yield f"{state}.{name}.{view}", page
                            page.goto("about:blank")  # an open page would follow the next state


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.browser.pictures", description=__doc__)
    parser.add_argument("folder", type=Path, metavar="DIR")
    parser.add_argument("--language", default="en", help="en, de, fr or nl (default: en)")
    parser.add_argument("--states", nargs="+", choices=SCENES, default=SCENES, help="default: all")
    parser.add_argument("--views", nargs="+", choices=VIEWS, default=VIEWS, help="default: all")
    parser.add_argument("--pages", nargs="+", default=(), help="such as status, settings, history (default: all)")
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    for name, page in every_page(options.states, options.views, options.pages, options.language):
        page.screenshot(path=options.folder / f"{name}.png", full_page=True, animations="disabled")
        print(name)


if __name__ == "__main__":
    main()
