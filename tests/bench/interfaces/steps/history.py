"""A long history. A gateway keeps its newest events, and the samples of the last month."""

import sqlite3
import time
from contextlib import closing

from flask_hsmx_cluster.history.archive import FILE_NAME, MAX_ROWS, Archive, Sample
from flask_hsmx_cluster.history.timeline import iso
from sample_app.lab import Gateway

from ..browser import Browser
from ..meter import Meter
from ..site import Site
from ..sizes import Size
from . import pair
from .timing import time_commands, time_pages

_ALARM = "No heartbeats over backup; the other paths work."
_ALARM_S = 20


def fill(site: Site, meter: Meter) -> None:
    """Give each gateway its past while it is passive, and its agent is stopped."""
    active, passive = site.find_roles()
    roles = {
        active.call("status")["node"]["id"]: ("active", "passive"),
        passive.call("status")["node"]["id"]: ("passive", "active"),
    }
    for place, gateway in (("first", passive), ("second", active)):
        if gateway is active:
            pair.hand_over(site, active)
        site.lab.faults.stop_agent(gateway)
        _add_events(gateway, site.size)
        _add_samples(gateway, site.size, roles)
        with meter.measure(f"the {place} agent's start, until protected"):
            gateway.start_agent()
            gateway.wait_until_ready(site.timeout_s)
            site.wait_until_protected()
    _wait_for_all_events(site)


def read(site: Site, meter: Meter) -> None:
    active, _ = site.find_roles()
    with meter.measure("GET /history?span=month, the first time"):
        Browser(active, site.timeout_s).get("history?span=month")
    pages = ("", "history", "history?span=month", "history/strip?span=month", "events")
    rest = ("events", "history?span=month", "history/graphs?span=month", "history/incident", "support")
    time_pages(site, meter, active, *pages, *(f"api/{path}" for path in rest))
    commands = ("events", "history --span month", "graphs --span month", "incident", "support --json")
    time_commands(site, meter, active, *(f"hsmx-cluster {each}" for each in commands))


def _wait_for_all_events(site: Site) -> None:
    """The history file follows the node stores a page at a time. Each request for an incident adds one."""
    active, _ = site.find_roles()
    archive = Archive(active.state / FILE_NAME)
    for gateway in site.lab.gateways:
        node, newest = gateway.call("status")["node"]["id"], gateway.call("events")["events"][0]["id"]
        site.wait(
            lambda node=node, newest=newest: active.call("incident") and archive.newest("event", node)[0] >= newest
        )


def _add_events(gateway: Gateway, size: Size) -> None:
    alarms = size.events // 2
    now = time.time()
    rows = []
    for number in range(alarms):
        at = now - size.days * 86400 * (1 - number / alarms)
        rows += [(iso(at), "warning", _ALARM), (iso(at + _ALARM_S), "info", f"Over: {_ALARM}")]
    insert = "INSERT INTO event (at, severity, text, kind, node) VALUES (?, ?, ?, 'alarm_path_backup', ?)"
    with closing(sqlite3.connect(gateway.state / "node.sqlite")) as store, store:
        store.executemany(insert, [(*row, gateway.node_name) for row in rows])


def _add_samples(gateway: Gateway, size: Size, roles: dict[str, tuple[str, str]]) -> None:
    end = int(time.time()) - 3600
    minutes = range(end - size.days * 86400, end, 60)[-MAX_ROWS["sample"] :]
    for node, pair_of_roles in roles.items():
        samples = [Sample(at, at, *pair_of_roles, None, int(at % 3600 < 60), 0.3, 0.0, 500, 4000) for at in minutes]
        Archive(gateway.state / FILE_NAME).add(node, samples=samples)
