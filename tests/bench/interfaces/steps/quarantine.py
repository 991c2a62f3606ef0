"""The quarantine: a rejoin fills it, and an operator reads it and decides."""

from ...data_lab import TIDY_AFTER_S
from ..browser import Browser
from ..meter import Meter
from ..site import Site
from .timing import time_commands, time_pages

_LINKS = ("sync", "backup")
_COMMAND = "hsmx-cluster database"


def fill(site: Site, meter: Meter) -> None:
    """The active gateway writes alone, and loses power. From then on it is the passive one."""
    active, passive = site.find_roles()
    faults = site.lab.faults
    for cable in _LINKS:
        faults.pull(active, cable)
    site.wait(lambda: not active.call("status")["data"]["synchronous"])
    loop = f"FOR n IN 1..{site.size.quarantined} LOOP INSERT INTO voucher (name) VALUES (n); COMMIT; END LOOP"
    with active.postgres_in_place().connect(user="hsmx", options="-c synchronous_commit=off") as connection:
        connection.execute(f"DO $$ BEGIN {loop}; END $$".encode())
    site.sql(active, "INSERT INTO sale (name) VALUES ('flushes the log')")
    faults.power_off(active, TIDY_AFTER_S)
    assert meter.seller
    meter.seller.wait_for_write(passive)
    for cable in _LINKS:
        faults.plug(active, cable)
    with meter.measure("boot and rejoin"):
        faults.power_on(active)
        site.wait_until_protected()


def read(site: Site, meter: Meter) -> None:
    _, holder = site.find_roles()
    time_pages(site, meter, holder, "quarantine", "api/data/quarantine")
    time_commands(site, meter, holder, f"{_COMMAND} quarantine")
    with meter.measure(f"{_COMMAND} quarantine --export csv"):
        exported = site.require(holder, f"{_COMMAND} quarantine --export csv")
    assert exported.count("\n") > site.size.quarantined, "the export lacks changes"
    with meter.measure("GET /api/data/quarantine/export"):
        Browser(holder, site.timeout_s).get("api/data/quarantine/export?format=json")


def decide(site: Site, meter: Meter) -> None:
    actions = (f"{_COMMAND} {action} --all --yes" for action in ("discard", "restore", "reapply", "delete"))
    time_commands(site, meter, site.find_roles()[1], *actions)
