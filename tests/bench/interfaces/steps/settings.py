"""The settings with many aliases, VLANs and revisions."""

import json

from ..browser import Browser
from ..meter import Meter
from ..site import Site
from . import pair
from .timing import time_commands, time_pages

#: The edits below add this many aliases, and the limit must leave room for them.
_ADDED_ALIASES = 2


def fill(site: Site, meter: Meter) -> None:
    size = site.size
    browser = Browser(site.find_roles()[0], site.timeout_s)
    if size.aliases:
        lines = "\n".join(f"10.4.{n // 250}.{n % 250 + 1}/16" for n in range(size.aliases - _ADDED_ALIASES))
        with meter.measure("POST /api/aliases"):
            browser.post("api/aliases", lines=lines, port="lan0")
    if size.vlans:
        networks = [{"address": f"172.20.{n}.1/24", "port": f"lan{n}"} for n in range(1, size.vlans + 1)]
        with meter.measure("GET and POST /api/settings, all networks"):
            _save(browser, networks=networks)


def edit(site: Site, meter: Meter) -> None:
    active, _ = site.find_roles()
    browser = Browser(active, site.timeout_s)
    time_commands(site, meter, active, "hsmx-cluster network add-alias 10.4.200.1/16 lan0")
    fields = browser.read_form("networks", "networks/add/alias")
    with meter.measure("POST /networks/add/alias"):
        browser.submit("networks/add/alias", fields | {"alias-address": "10.4.200.2/16", "alias-port": "lan0"})
    *others, last = active.call("settings")["settings"]["aliases"]
    times = max(site.size.revisions, 3)
    with meter.measure("GET and POST /api/settings, one note", times):
        for number in range(times):
            _save(browser, aliases=[*others, last | {"note": f"Printer {number}"}])


def read(site: Site, meter: Meter) -> None:
    active, _ = site.find_roles()
    pair.idle(site, meter)
    commands = ("status", "settings", "settings revisions", "network list", "firewall rules")
    time_commands(site, meter, active, *(f"hsmx-cluster {each}" for each in commands), "flask cluster preflight")
    former = active.call("settings")["revision"] - 1
    pages = ("", "status.json", "networks", "revisions", f"revisions/{former}", "failover", "metrics")
    rest = ("api/status", "api/settings", "api/revisions", "api/ports", "api/peer-ports", "api/support")
    time_pages(site, meter, active, *pages, *rest)


STEPS = (fill, edit, read)


def _save(browser: Browser, **changes: object) -> None:
    current = json.loads(browser.get("api/settings"))
    browser.post("api/settings", settings=current["settings"] | changes, base_revision=current["revision"])
