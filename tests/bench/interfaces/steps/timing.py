"""The two commonest lines: a command, and a page or a REST request that only reads."""

import time

from sample_app.lab import Gateway

from ..browser import Browser
from ..meter import Meter
from ..site import Site

#: A page takes milliseconds, which the idle pair's noise would hide in a single request.
_REQUESTS = 5
#: Without this pause, quick pages would exceed the agent's limit of requests a second.
_PAUSE_S = 0.5


def time_commands(site: Site, meter: Meter, gateway: Gateway, *lines: str) -> None:
    for line in lines:
        with meter.attempt(line), meter.measure(line):
            site.require(gateway, line)


def time_pages(site: Site, meter: Meter, gateway: Gateway, *paths: str) -> None:
    browser = Browser(gateway, site.timeout_s)
    for path in paths:
        time.sleep(_PAUSE_S)
        with meter.attempt(title := f"GET /{path}"):
            browser.get(path)  # compiles the templates
            with meter.measure(title, _REQUESTS):
                for _ in range(_REQUESTS):
                    browser.get(path)
