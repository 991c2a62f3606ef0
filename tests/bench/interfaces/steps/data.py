"""The shared rows: comparing, repairing, backing up, restoring and migrating them."""

import json

from ..browser import Browser
from ..meter import Meter
from ..site import Site
from .timing import time_commands, time_pages

_BACKUP = "backup.dump"
_ONE_IN_A_HUNDRED = "UPDATE voucher SET cents = 0 WHERE id % 100 = 0"


def verify(site: Site, meter: Meter) -> None:
    active, _ = site.find_roles()
    time_commands(site, meter, active, "hsmx-cluster verify")
    browser = Browser(active, site.timeout_s)
    with meter.measure("POST /api/data/verify, until its end"):
        browser.post("api/data/verify")
        site.wait(lambda: not json.loads(browser.get("api/data/verify"))["under_way"])
    time_pages(site, meter, active, "verify")


def repair(site: Site, meter: Meter) -> None:
    active, passive = site.find_roles()
    site.sql(passive, f"SET session_replication_role = replica; {_ONE_IN_A_HUNDRED}", user="postgres")
    with meter.measure("hsmx-cluster verify --repair, 1 % differs"):
        site.require(active, "hsmx-cluster verify --repair")


def back_up(site: Site, meter: Meter) -> None:
    active, _ = site.find_roles()
    with meter.measure("= pg_dump"):
        site.require(active, "pg_dump --format=custom --exclude-schema=hsmx_cluster -f", site.scratch / "plain.dump")
    with meter.measure("flask cluster database backup"):
        site.require(active, "flask cluster database backup", site.scratch / _BACKUP)


def restore(site: Site, meter: Meter) -> None:
    active, passive = site.find_roles()
    site.sql(active, "CREATE DATABASE other OWNER hsmx", user="postgres")
    with meter.measure("= pg_restore into a new database"):
        site.require(active, "pg_restore --dbname=other", site.scratch / _BACKUP)
    site.sql(active, "DROP DATABASE other", user="postgres")
    last = f"SELECT FROM voucher WHERE id = {site.size.rows} AND cents = id"
    for damage, statement in (("1 % changed", _ONE_IN_A_HUNDRED), ("all deleted", "TRUNCATE voucher")):
        site.sql(active, statement)
        site.wait(lambda: not site.sql(passive, f"SELECT EXISTS ({last})")[0][0])
        site.wait_until_protected()
        with meter.measure(f"flask cluster database restore, {damage}"):
            site.require(active, "flask cluster database restore --yes", site.scratch / _BACKUP)
        with meter.measure("  then, until protected"):
            site.wait(lambda: site.sql(passive, f"SELECT EXISTS ({last})")[0][0])
            site.wait_until_protected()


def migrate(site: Site, meter: Meter) -> None:
    for place, gateway in zip(("first", "second"), reversed(site.find_roles()), strict=True):
        with meter.measure(f"hsmx-cluster migrate, {place} gateway"):
            site.require(gateway, "hsmx-cluster migrate -- psql -c", "ALTER TABLE voucher ADD note text")
    with meter.measure("  then, until protected"):
        site.wait_until_protected()
