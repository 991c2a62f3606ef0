"""Takes a screenshot of every page in every state: ``python -m tests.browser.pictures DIR [--language de]``.

The files are named ``STATE.PAGE.VIEW.png``. The sample firmware serves the pages of simulated gateways.

With ``--real``, the real demo goes through its states of failure instead, which needs root and a quarter of an hour.
Each gateway's status page becomes ``STATE.GATEWAY.VIEW.png``, and a table sets it against what guests got. If
``AXE_JS`` names axe-core's ``axe.min.js``, the table has axe's complaints too.
"""

import argparse
import json
import re
import tempfile
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

from sample_app.firmware import create_app

from ..support.chromium import chromium
from ..web.scenes import SCENES, pages, play
from .conftest import serving
from .looks import AXE, flaws, list_axe_violations
from .real_states import STATES, Sight, every_real_state

ZONE = "Europe/Brussels"
MAX_LOADS = 3
VIEWS: dict[str, dict[str, Any]] = {
    "light": {"viewport": {"width": 1280, "height": 860}, "color_scheme": "light"},
    "dark": {"viewport": {"width": 1280, "height": 860}, "color_scheme": "dark"},
    "phone": {"viewport": {"width": 390, "height": 844}, "color_scheme": "light"},
    "phone-dark": {"viewport": {"width": 390, "height": 844}, "color_scheme": "dark"},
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
                "FIRMWARE_READ_LANGUAGE": lambda: language,  # Flask-Babel overrules HSMX_CLUSTER_LANGUAGE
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
                with play(state, Path(folder, "agent.sock")):
                    for name, path in wanted.items():
                        answer = next(iter(tabs.values())).request.get(path, max_redirects=0)
                        if answer.status == 500:  # the endpoints for monitors answer 503 on purpose
                            raise SystemExit(f"{path} fails in the state {state}")
                        for view, page in tabs.items() if answer.ok and b"data-hsmx" in answer.body() else ():
                            page.goto(path)
                            yield f"{state}.{name}.{view}", page
                            page.goto("about:blank")  # an open page would follow the next state


def every_real_page(states: Collection[str] = STATES) -> Iterator[tuple[Sight, str, Any]]:
    """Yield a state of the real demo, a gateway's name, and its status page.

    The page no longer follows the gateway, because the lab is already on its way to the next state.
    """
    with chromium() as browser, closing(every_real_state(states)) as sights, ThreadPoolExecutor(1) as lab:
        sight = next(sights)
        # A login holds on both gateways.
        context = signed_in(browser, min(sight.urls.values()), timezone_id=ZONE, bypass_csp=True)
        context.add_cookies([{"name": "hsmx_zone", "value": ZONE, "domain": "127.0.0.1", "path": "/network/cluster/"}])
        context.route(re.compile(r"/status\.json|/history/strip"), lambda route: route.fulfill(status=204))
        tabs = {name: context.new_page() for name in "ab"}
        for left in reversed(range(len(states))):
            for _ in range(MAX_LOADS):  # guests must get the same before and after the page is loaded
                for name, url in sight.urls.items():
                    tabs[name].goto(f"{url}/network/cluster/")
                before, sight = sight.truth, sight.look_again()
                if sight.truth == before:
                    break
            else:
                sight = replace(sight, truth=f"changing: {before}, then {sight.truth}")
            coming = lab.submit(next, sights) if left else None
            for name in sight.urls:
                yield sight, name, tabs[name]
            sight = coming.result() if coming else sight


def show_as(page: Any, view: str) -> None:
    page.set_viewport_size(VIEWS[view]["viewport"])
    page.emulate_media(color_scheme=VIEWS[view]["color_scheme"])


def photograph_real_demo(folder: Path, states: Collection[str], views: Collection[str]) -> None:
    """Save each status and its page, and print a row of the table.

    A phone's picture is its first screen. A passive gateway's page gets only that view.
    """
    print("| state | gateway | guests got | headline | cause | filled button | flaws |\n" + "|---" * 7 + "|")
    for sight, name, page in every_real_page(states):
        status = sight.statuses[name]
        (folder / f"{sight.state}.{name}.json").write_text(json.dumps(status))
        parts = ("h1", "[data-key=cause] strong", "[data-part=actions] .hsmx-primary")
        texts = [" ".join(page.locator(part).all_inner_texts()[:1]) or "none" for part in parts]
        is_spare = status["node"]["role"] != "active" and len(sight.urls) > 1
        found = set()
        for view in ["phone"] if is_spare else views:
            show_as(page, view)
            is_whole = not view.startswith("phone")
            page.screenshot(path=folder / f"{sight.state}.{name}.{view}.png", full_page=is_whole, animations="disabled")
            found.update(list_axe_violations(page) if AXE.is_file() else flaws(page))
        row = (sight.state, f"{name}, {status['node']['role']}", sight.truth, *texts, "; ".join(found) or "0")
        print("|", " | ".join(row), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.browser.pictures", description=__doc__)
    parser.add_argument("folder", type=Path, metavar="DIR")
    parser.add_argument("--real", nargs="*", choices=STATES, help="these states of the real demo (default: all)")
    parser.add_argument("--language", default="en", help="en, de, fr or nl (default: en)")
    parser.add_argument("--states", nargs="+", choices=SCENES, default=SCENES, help="default: all")
    parser.add_argument("--views", nargs="+", choices=VIEWS, default=VIEWS, help="default: all")
    parser.add_argument("--pages", nargs="+", default=(), help="such as status, settings, history (default: all)")
    options = parser.parse_args()
    options.folder.mkdir(parents=True, exist_ok=True)
    if options.real is not None:
        if options.language != "en":
            parser.error("--real shows the demo in English only")
        photograph_real_demo(options.folder, options.real or STATES, options.views)
        return
    for name, page in every_page(options.states, options.views, options.pages, options.language):
        page.screenshot(path=options.folder / f"{name}.png", full_page=True, animations="disabled")
        print(name)


if __name__ == "__main__":
    main()
