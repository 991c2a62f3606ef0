"""Apps from PyPI that were not written for the cluster: installed, power-cycled and upgraded by the manual."""

import base64
import contextlib
import http.client
import json
import re
import shlex
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from http.cookies import SimpleCookie
from pathlib import Path
from typing import Any

import pytest

from sample_app.lab.measure import Sale
from tests.machines.guests import Guests
from tests.machines.machine import clear
from tests.machines.pair import VIRTUAL_IP, Gateway, Pair
from tests.machines.site import Site
from tests.support.waiting import within

WRAPPERS = Path(__file__).parent / "wrappers"
LOGIN_TIMEOUT_S = 60  # passwords are slow to hash
WRITE_TIMEOUT_S = 5
WRITE_INTERVAL_S = 0.1
UPGRADE_TIMEOUT_S = 900
PASSWORD = "a-guest's-password"


@dataclass(frozen=True)
class Answer:
    status: int
    body: bytes
    cookies: dict[str, str]


def ask(
    method: str, path: str, data: Any = None, headers: dict[str, str] | None = None, timeout_s: float = LOGIN_TIMEOUT_S
) -> Answer:
    """Send JSON to the virtual IP. The calling thread is in the guests' network."""
    with contextlib.closing(http.client.HTTPConnection(VIRTUAL_IP, timeout=timeout_s)) as connection:
        connection.request(method, path, json.dumps(data), {"Content-Type": "application/json", **(headers or {})})
        response = connection.getresponse()
        cookies = SimpleCookie("; ".join(line.split(";")[0] for line in response.headers.get_all("Set-Cookie", [])))
        return Answer(response.status, response.read(), {name: cookie.value for name, cookie in cookies.items()})


class Users(Guests, ABC):
    """Guests who add named rows through an app's own API, and log in again when it asks them to.

    They take turns, because FitTrackee fails when two threads write.
    """

    @abstractmethod
    def log_in(self) -> dict[str, str]:
        """Return the headers of a login."""

    @abstractmethod
    def add(self, name: str) -> Answer:
        """Ask the app to store a row with this name."""

    def _log_in(self) -> str:
        self.headers = self.log_in()
        return ""

    def _sell_all_the_time(self) -> None:
        while not self._closed.wait(WRITE_INTERVAL_S):
            self._tills.submit(self._sell, next(self._codes)).result()

    def _sell(self, code: str) -> None:
        sent = time.monotonic()
        with contextlib.suppress(OSError, http.client.HTTPException, KeyError, ValueError):  # a login may fail, too
            status = self.add(code).status
            if status == 201:
                self.sales.append(Sale(code, sent, time.monotonic()))
            elif status == 401:
                self._log_in()


class Flatmates(Users):
    def log_in(self) -> dict[str, str]:
        project = {"name": "flat", "id": "flat", "password": PASSWORD, "contact_email": "flat@example.com"}
        ask("POST", "/api/projects", project)  # refused if it exists
        credentials = base64.b64encode(f"flat:{PASSWORD}".encode()).decode()
        answer = ask("GET", "/api/projects/flat/token", headers={"Authorization": f"Basic {credentials}"})
        headers = {"Authorization": f"Bearer {json.loads(answer.body)['token']}"}
        ask("POST", "/api/projects/flat/members", {"name": "Ada"}, headers)
        self.member = json.loads(ask("GET", "/api/projects/flat/members", headers=headers).body)[0]["id"]
        return headers

    def add(self, name: str) -> Answer:
        bill = {"what": name, "date": "2026-01-01", "amount": 5, "payer": self.member, "payed_for": [self.member]}
        return ask("POST", "/api/projects/flat/bills", bill, self.headers, WRITE_TIMEOUT_S)


class Cyclists(Users):
    def log_in(self) -> dict[str, str]:
        answer = ask("POST", "/api/auth/login", {"email": "ada@example.com", "password": PASSWORD})
        cookies = "; ".join(f"{name}={value}" for name, value in answer.cookies.items())
        return {"Cookie": cookies, "X-CSRF-TOKEN": answer.cookies["csrf_access_token"]}

    def add(self, name: str) -> Answer:
        workout = {"title": name, "sport_id": 1, "duration": 3600, "distance": 20, "workout_date": "2026-01-01 10:00"}
        return ask("POST", "/api/workouts/no_gpx", workout, self.headers, WRITE_TIMEOUT_S)


@dataclass(frozen=True)
class App:
    name: str
    older: str
    newest: str
    revision: str  # of the newest release
    users: type[Users]
    names: str  # the query for what they have added
    prerequisites: str = ""  # what its own manual asks of each machine
    first_account: str = ""


IHATEMONEY = App("ihatemoney", "7.1.1", "7.2.1", "c941aaca38c2", Flatmates, "SELECT what FROM bill")
FITTRACKEE = App(
    "fittrackee",
    "1.3.6",
    "1.4.0",
    "3a601e964fc7",
    Cyclists,
    "SELECT title FROM workouts",
    prerequisites="""apt-get install -y --no-install-recommends postgresql-15-postgis-3 libmagic1
        runuser -u postgres -- psql template1 -c 'CREATE EXTENSION postgis'""",
    first_account=f"""cd /opt/firmware
        runuser -u firmware -- python -c 'import firmware, fittrackee.cli; fittrackee.cli.cli()' \
            users create ada --email ada@example.com --password {shlex.quote(PASSWORD)}""",
)


def install(pair: Pair, app: App) -> None:
    """Follow "Getting started", with the app's older release and its migrations in place of the page's app."""
    packages, libraries, database, *others = pair.boot((WRAPPERS / f"{app.name}.py").read_text())
    requirements = f"echo '{app.name}=={app.older}\ngunicorn' >/opt/firmware/requirements.txt\n{app.prerequisites}"
    migrations = re.sub("flask init-db .*", "flask db upgrade", database.text)
    pair.follow([packages, replace(packages, text=requirements), libraries, replace(database, text=migrations)])
    pair.follow([*others, *pair.page.blocks("Form the pair")])
    pair.log_out()
    pair.wait_until_whole()
    pair.active.run(app.first_account)


def power_cycle(pair: Pair) -> None:
    for gateway in pair.gateways.values():
        gateway.power_off()
    for gateway in pair.gateways.values():
        gateway.switch_on()
    for gateway in pair.gateways.values():
        gateway.wait_until_up()


def upgrade(pair: Pair, app: App) -> None:
    """Type the manual's command, on the passive gateway and then on the other one."""
    script = pair.build_upgrade_command(f"{app.name}=={app.newest}")
    for gateway in (pair.passive, pair.active):
        gateway.run(script, timeout=UPGRADE_TIMEOUT_S)


def select(gateway: Gateway, query: str) -> set[str]:
    return set(gateway.run(f"runuser -u postgres -- psql -Atd firmware -c {shlex.quote(query)}").stdout.splitlines())


def lost_rows(pair: Pair, app: App, users: Users) -> set[str]:
    """Return the acknowledged rows that are not on both gateways."""

    def missing() -> set[str]:
        kept = set.intersection(*(select(gateway, app.names) for gateway in pair.gateways.values()))
        return {sale.name for sale in users.sales} - kept

    within(1, lambda: not missing())  # what the passive gateway has confirmed may not be visible there yet
    return missing()


@pytest.fixture(params=[IHATEMONEY, FITTRACKEE], ids=lambda app: app.name)
def app(request: pytest.FixtureRequest) -> App:
    return request.param


@pytest.fixture
def older_pair(app: App) -> Iterator[Pair]:
    site = Site(app.name)
    clear(site)  # what a run that was killed has left
    try:
        pair = Pair(site, "12")
        install(pair, app)
        yield pair
    finally:
        clear(site)


@pytest.mark.thorough
def test_an_app_from_pypi_loses_no_row_in_a_power_cut_and_an_upgrade(
    older_pair: Pair, app: App, report: Callable[[str], None]
) -> None:
    pair = older_pair
    events = {
        "power cut of both": lambda: power_cycle(pair),
        f"upgrade from {app.older} to {app.newest}": lambda: upgrade(pair, app),
        "failover": lambda: pair.active.run("hsmx-cluster failover"),
        "power cut of both, upgraded": lambda: power_cycle(pair),
    }
    for title, event in events.items():
        began = time.time()
        with app.users(pair.site, VIRTUAL_IP) as users:
            since = time.monotonic()
            event()
            users.wait_until_served()
            pair.wait_until_whole()
            users.wait_until_served()
            ping, writes = users.silences(since)
        lost = lost_rows(pair, app, users)
        report(
            f"{app.name}, {title}: longest silence {ping:.2f} s, without a write {writes:.2f} s,"
            f" {len(users.sales)} written, {len(lost)} lost"
        )
        for gateway in pair.gateways.values():
            for line in gateway.warnings(began):
                report(f"    gateway {gateway.name.upper()}: {line}")
        assert not lost
        pair.active.run("hsmx-cluster verify")
    for gateway in pair.gateways.values():
        assert select(gateway, "TABLE alembic_version") == {app.revision}
        gateway.run("flask cluster check")
