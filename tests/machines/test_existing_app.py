"""The page "Add it to an existing app", followed word for word with an app that is deployed already."""

import http.client
import json
import re
import shlex
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.machines.guests import ANSWER_WITHIN_S, Guests
from tests.machines.machine import clear
from tests.machines.observation import no_sale_lost
from tests.machines.page import Block, Page
from tests.machines.pair import Gateway, Pair, copy_package
from tests.machines.python import PYTHON
from tests.machines.site import REPOSITORY, Site
from tests.support.waiting import within

APP = Path(__file__).with_name("existing_app")
PAGE = Page(REPOSITORY / "docs/your-app.md")
FLASK = "/home/hotel/site/venv/bin/flask"
PHOTOS = "/home/hotel/site/photos"
#: The second directory does not exist yet.
FILES = f"""
app.config["HSMX_CLUSTER_FILES"] = [{{"name": "photos", "path": "{PHOTOS}"}}, {{"name": "menu", "path": "/srv/a/menu"}}]
"""
UPLOAD = f"runuser -u hotel -- sh -c 'mkdir -p {PHOTOS}/rooms; echo photo >>{PHOTOS}/rooms/1'"
HOOK = """
@cluster.hook("after_active", limit_s=10)
def note_takeover(change):
    Path("logs/takeover").write_text(os.environ["GREETING"])
"""
MODES = (
    "cd /home/hotel; stat -c '%n %U %G %a' . site site/.env site/hotel.py site/logs site/logs/hotel.log /etc/hotel.env"
)
CLONE = """apt-get install -y --no-install-recommends git
cd /root/clone; git init -q; git add .; git -c user.name=Test -c user.email=test@example.com commit -qm Import"""
OPEN_PAGE = """/home/hotel/site/venv/bin/python -c '
import ssl, urllib.request as web
browser = web.build_opener(web.HTTPCookieProcessor(), web.HTTPSHandler(context=ssl._create_unverified_context()))
browser.open("https://127.0.0.1/login", b"name=admin")
print(browser.open("https://127.0.0.1/network/cluster/").status)'"""


class SecureGuests(Guests):
    def _connect(self) -> http.client.HTTPConnection:
        return self._connect_securely(ANSWER_WITHIN_S)


@pytest.fixture
def bare() -> Iterator[Pair]:
    site = Site("existing")
    clear(site)  # what a run that was killed has left
    try:
        yield Pair(site, "12")
    finally:
        clear(site)


def deploy(pair: Pair, source: str, settings: str = "") -> str:
    """Start the app on both gateways, and then embed the extension. Return what pip is to install."""
    package = pair.boot_bare()
    for gateway in pair.gateways.values():
        gateway.put(APP, "/root/existing_app")
    embed = f"printf %s {shlex.quote(settings + PAGE.read_program() + HOOK)} >>/home/hotel/site/hotel.py"
    pair.follow([Block("Deploy", "", f"PYTHON={PYTHON}\n" + (APP / "deploy.sh").read_text() + embed)])
    if source == "git":
        with tempfile.TemporaryDirectory() as directory:
            clone = copy_package(Path(directory))
            for gateway in pair.gateways.values():
                gateway.put(clone, "/root/clone")
        pair.follow([Block("Clone", "", CLONE)])
        package = "git+file:///root/clone"
    pair.log_out()
    return package


def follow_the_plans_advice(gateway: Gateway, command: str) -> None:
    plan = gateway.run(f"{command.strip()} --dry-run").stdout
    assert "as hotel.service does" in plan
    assert "user hotel, directory /home/hotel/site" in plan
    assert "can change /home/hotel/site/.env, /home/hotel/site/hotel.py" in plan
    [(file, lines)] = re.findall(r"save this as (\S+), .*?: (server .*)", plan)
    gateway.run(f"echo {shlex.quote(lines)} >{file}; systemctl reload nginx")


def list_findings(gateway: Gateway) -> dict[str, str]:
    report = json.loads(gateway.run(f"{FLASK} cluster check --json").stdout)
    return {finding["key"]: finding["remedy"] for finding in report["findings"]}


def restore_as_root(gateway: Gateway) -> None:
    """Only the app's user may log in to the database, and only root may read the file."""
    sold = gateway.sold()
    gateway.run(f"umask 077; {FLASK} cluster database backup /root/hotel.dump")
    gateway.run("cd /; runuser -u hotel -- psql firmware -c 'DELETE FROM voucher'")
    assert sold != gateway.sold()
    gateway.run(f"{FLASK} cluster database restore --yes /root/hotel.dump")
    assert gateway.sold() == sold


@pytest.mark.parametrize("source", ["wheel", pytest.param("git", marks=pytest.mark.thorough)])
def test_a_deployed_app_becomes_a_pair_by_three_lines_and_loses_nothing_in_a_power_off(
    bare: Pair, source: str, report: Callable[[str], None]
) -> None:
    pair = bare
    package = deploy(pair, source)
    modes = pair.gateways["a"].run(MODES).stdout
    install, *setups = PAGE.blocks("4. Form the pair")
    assert [len((install.text + setup.text).splitlines()) for setup in setups] == [3, 3]
    pair.follow([replace(install, text=re.sub(r"\S+\.whl", package, install.text))])
    for setup in setups:
        follow_the_plans_advice(pair.gateways[setup.gateway], setup.text)
    pair.follow(setups)
    pair.log_out()
    pair.wait_until_whole()
    former, other = pair.active, pair.passive
    assert former.run(MODES).stdout == modes
    assert other.run(OPEN_PAGE).stdout == "200\n"

    with no_sale_lost(pair, f"existing app from {source}, power off", report, SecureGuests) as guests:
        former.power_off()
        guests.wait_until_served()
        former.switch_on()
    assert other.run("cd /home/hotel/site/logs; stat -c %U takeover; cat takeover").stdout == 'hotel\n100% "$ure"'

    restore_as_root(other)

    assert "web_owns_code" in list_findings(other)
    other.run("cd /home/hotel; chown -R root .; chmod -R g+rX,go-w .; chown -R hotel site/logs")
    assert not {"web_owns_code", "unit_old", "app_not_loaded"} & set(list_findings(other))


@pytest.mark.thorough
def test_setup_works_the_first_time_for_an_app_with_uploads(bare: Pair) -> None:
    pair = bare
    package = deploy(pair, "wheel", FILES)
    first, second = pair.gateways.values()
    first.run(UPLOAD)
    packages = Page(REPOSITORY / "docs/services.md").blocks("Files")[0]
    install, *setups = PAGE.blocks("4. Form the pair")
    pair.follow([packages, replace(install, text=re.sub(r"\S+\.whl", package, install.text))])
    for setup in setups:
        follow_the_plans_advice(pair.gateways[setup.gateway], setup.text)
    pair.follow(setups)
    pair.log_out()
    pair.wait_until_whole()

    first.run(f"{FLASK} cluster failover")
    second.run(UPLOAD)
    assert within(30, lambda: first.run(f"cat {PHOTOS}/rooms/1").stdout == "photo\n" * 2)
