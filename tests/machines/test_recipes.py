"""One hotel follows the manual's recipes in turn: its serving gateway becomes a pair, and is operated."""

import re
import shlex
from collections.abc import Iterator

import pytest

from tests.machines.firmware import USE_WHEEL, build_firmware
from tests.machines.guests import Guests
from tests.machines.machine import clear
from tests.machines.page import Page, with_values
from tests.machines.pair import VIRTUAL_IP, Gateway, Pair
from tests.machines.site import PROVIDER, REPOSITORY, Site
from tests.support.waiting import within

pytestmark = pytest.mark.thorough

TIMEOUT_S = 600
#: Before there is a cluster, gateway A has the addresses that guests know.
SERVE_ALONE = f"""
ip address flush dev eth0; ip address add 10.0.0.100/24 dev eth0
ip address flush dev eth3; ip address add 203.0.113.4/29 dev eth3; ip route replace default via {PROVIDER}
"""
#: Release 2 of the firmware adds a table, a column and a shared directory.
MODELS = """
db.Table("room", db.Column("id", db.Integer, primary_key=True))
db.metadata.tables["voucher"].append_column(db.Column("colour", db.Text))
app.config["HSMX_CLUSTER_FILES"] = [dict(name="receipts", path="/srv/firmware/receipts")]
"""
RECEIPTS = "/srv/firmware/receipts"
PREPARE_RECEIPTS = f"""set -e
apt-get install -y rsync openssh-server openssh-client
hsmx-cluster files open --new {RECEIPTS}
"""
FIRST_REVISION = {"one": "def upgrade(): pass\n"}
SECOND_REVISION = """
def upgrade():
    op.create_table("room", sa.Column("id", sa.Integer, primary_key=True))
    op.add_column("voucher", sa.Column("colour", sa.Text))

def downgrade():
    op.drop_column("voucher", "colour")
    op.drop_table("room")
"""


def query(gateway: Gateway, statement: str) -> str:
    return gateway.run(f"runuser -u firmware -- psql -Atd firmware -c {shlex.quote(statement)}").stdout.strip()


def sell(gateway: Gateway, code: str) -> None:
    query(gateway, f"INSERT INTO voucher (code, seller_id) SELECT '{code}', min(id) FROM operator")


def assert_guests_are_served(pair: Pair) -> None:
    with Guests(pair.site, VIRTUAL_IP) as guests:
        guests.wait_until_served()


@pytest.fixture(scope="module")
def hotel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """A pair that was made of a serving gateway and a new one, each with a voucher of its own."""
    site = Site("recipes")
    clear(site)  # what a run that was killed has left
    try:
        pair = Pair(site, "12")
        pair.follow(pair.boot(pair.page.read_program()))
        pair.log_out()
        directory = tmp_path_factory.mktemp("firmware")
        wheels = [
            build_firmware(directory, 1, "", FIRST_REVISION),
            build_firmware(directory, 2, MODELS, {**FIRST_REVISION, "two": SECOND_REVISION}),
        ]
        for name, gateway in pair.gateways.items():
            for wheel in wheels:
                gateway.put(wheel, f"/root/{wheel.name}")
            gateway.run(
                f"set -e; cd /opt/firmware; pip install /root/{wheels[0].name}{USE_WHEEL}"
                "runuser -u firmware -- flask db upgrade; systemctl restart firmware",
                timeout=TIMEOUT_S,
            )
            sell(gateway, f"of-{name}")
        first, second = pair.gateways.values()
        first.run(SERVE_ALONE)
        for block in pair.recipes.blocks("A gateway that already serves"):
            assert_guests_are_served(pair)
            first.paste(block.text, "y")
        assert_guests_are_served(pair)
        [code] = re.findall(r"Pairing code: (\S+)", first.run("flask cluster pairing-code").stdout)
        second.paste(pair.page.blocks("Form the pair")[1].text, f"y\n{code}")
        pair.log_out()
        yield pair
    finally:
        clear(site)


def test_the_serving_gateway_keeps_its_data_and_its_route(hotel: Pair) -> None:
    hotel.wait_until_whole()
    assert not hotel.missing({"of-a"})
    assert PROVIDER in hotel.gateways["a"].run("ip route show default").stdout


def test_archived_rows_come_back_on_both_gateways(hotel: Pair) -> None:
    hotel.wait_until_whole()
    assert "of-b" not in hotel.active.sold()
    hotel.active.run("flask cluster failover")
    [block] = Page(REPOSITORY / "docs/recovery.md").blocks("Archived data")
    hotel.gateways["b"].run(block.text)
    assert not hotel.missing({"of-a", "of-b"})


def test_the_former_firmware_returns_with_the_rows_of_the_newer_one(hotel: Pair) -> None:
    upgrade = hotel.build_single_steps("/root/firmware-2.0-py3-none-any.whl", migrates=True)
    values, downgrade = hotel.upgrade_cases.blocks("Going back to a former firmware")
    scripts = {"two": upgrade, "one": with_values(values, {"REVISION": "one"}) + downgrade.text}
    for gateway in hotel.gateways.values():
        gateway.run(PREPARE_RECEIPTS, timeout=TIMEOUT_S)
    for revision, script in scripts.items():
        hotel.wait_until_whole()
        for gateway in (hotel.passive, hotel.active):
            gateway.run(script, timeout=TIMEOUT_S)
        hotel.wait_until_whole()
        assert {query(gateway, "TABLE alembic_version") for gateway in hotel.gateways.values()} == {revision}
        sell(hotel.active, f"under-{revision}")
        if revision == "two":
            hotel.active.run(f"runuser -u firmware -- touch {RECEIPTS}/1")
            assert within(20, lambda: hotel.passive.run(f"ls {RECEIPTS}").stdout == "1\n")
    assert not hotel.missing({"of-a", "under-two", "under-one"})
    assert_guests_are_served(hotel)


def test_after_a_shutdown_in_order_the_active_gateway_accepts_writes_without_waiting(hotel: Pair) -> None:
    hotel.wait_until_whole()
    active, passive = hotel.active, hotel.passive
    active.run("flask cluster settings --set stale_wait_s=never")
    passive.shut_down()
    active.run("until flask cluster status | grep -q 'without a spare gateway'; do sleep 1; done")
    sell(active, "the-last")
    active.shut_down()
    active.switch_on()
    active.wait_until_up()
    assert_guests_are_served(hotel)
    passive.switch_on()
    passive.wait_until_up()
    hotel.wait_until_whole()
    assert hotel.active is active
    assert not hotel.missing({"the-last"})
