"""What only reads: the commands and pages of each feature, and the checks."""

import json

from sample_app.lab.privileges import AGENT_CAPABILITIES

from ..meter import Meter
from ..site import Site
from .timing import time_commands, time_pages

_COMMANDS = (
    *("status", "services", "promise", "rehearsal status", "renewal status", "settings", "network interfaces"),
    *("pppoe list", "notify list", "firewall rules", "database status", "database aside"),
)
_PAGES = (
    *("", "status.json", "failover", "maintenance", "promise", "rehearsal", "renewal", "pppoe", "notifications"),
    *("firewall", "verify", "quarantine", "aside", "metrics", "health"),
    *("api/status", "api/data", "api/promise", "api/rehearsal", "api/renewal", "api/interfaces", "api/firewall"),
    *("api/support", "api/openapi.json"),
)


def commands(site: Site, meter: Meter) -> None:
    active, _ = site.find_roles()
    site.require(active, "patronictl version")  # reads its files from the disk
    with meter.measure("= patronictl version"):
        site.require(active, "patronictl version")
    time_commands(site, meter, active, *(f"hsmx-cluster {each}" for each in _COMMANDS), "flask cluster status")
    time_commands(site, meter, active, "hsmx-cluster maintenance on", "hsmx-cluster maintenance off")


def pages(site: Site, meter: Meter) -> None:
    time_pages(site, meter, site.find_roles()[0], *_PAGES)


def checks(site: Site, meter: Meter) -> None:
    coverage(site, meter)
    with meter.measure("flask cluster check"):  # it finds fault with a lab, which has no systemd
        done = site.run(
            site.find_roles()[0],
            "flask cluster check --json",
            uid=0,
            capabilities=f"{AGENT_CAPABILITIES},+dac_override,+setuid,+setgid",
        )
        assert "checked" in json.loads(done.stdout or "{}"), done.stdout + done.stderr


def coverage(site: Site, meter: Meter) -> None:
    """These describe each table from PostgreSQL's catalog."""
    active, _ = site.find_roles()
    time_commands(site, meter, active, "flask cluster coverage", "flask cluster preflight")
    time_pages(site, meter, active, "coverage", "api/data/coverage")


STEPS = (commands, pages, checks)
