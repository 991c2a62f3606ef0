"""A firmware that shares a table, a column and a directory that were local, installed by the single steps."""

import json
import re
from collections.abc import Callable, Iterator

import pytest

from tests.machines.observation import no_sale_lost
from tests.machines.pair import Gateway, Pair
from tests.support.waiting import within

pytestmark = pytest.mark.thorough
PHOTOS = "/srv/firmware/photos"
PREPARE = f"""
set -e
apt-get install -y rsync openssh-server openssh-client
cp -a /opt/firmware/firmware.py /root/firmware.before
hsmx-cluster files open --new {PHOTOS}
hostname | runuser -u firmware -- tee {PHOTOS}/lobby
runuser -u firmware -- psql firmware -c 'DROP TABLE IF EXISTS plate, room, spa' \\
    -c 'CREATE TABLE plate (name text PRIMARY KEY)' -c 'CREATE TABLE room (id int PRIMARY KEY, note text)'
"""
RELEASE = """
sed '/from_pyfile/a app.config["HSMX_CLUSTER_FILES"] = {files}' /root/firmware.before >/opt/firmware/firmware.py
cat >>/opt/firmware/firmware.py <<'END'
db.Table("room", db.Column("id", db.Integer, primary_key=True), db.Column("note", db.Text, info={note}))
cluster.scope("plate", "{plate}")
{more}
END
"""
UNDO = """
cp /root/firmware.before /opt/firmware/firmware.py
flask cluster agent install
systemctl restart firmware
flask cluster agent restart --within-s 60
"""
FILES = json.dumps([{"name": "photos", "path": PHOTOS}])
SPA = 'cluster.scope("spa", "shared")'
LOCAL = RELEASE.format(files=[], note={"cluster": "local"}, plate="local", more="")
SHARED = RELEASE.format(files=FILES, note={}, plate="shared", more="")
LATER = {
    "adds a table": RELEASE.format(files=FILES, note={}, plate="shared", more=SPA),
    "makes a table local": RELEASE.format(files=FILES, note={}, plate="local", more=SPA),
}


def sql(gateway: Gateway, statement: str) -> list[str]:
    return gateway.run(f'runuser -u firmware -- psql -Atq firmware -c "{statement}"').stdout.split()


def install(pair: Pair, gateway: Gateway, release: str, keeps_role: bool = False) -> None:
    """Paste the single steps, with a script in place of the wheel."""
    steps = pair.build_single_steps("none")
    if keeps_role:
        [repair] = pair.single_steps.blocks("A release that shares more")
        steps = re.sub(r".* maintenance .*\n", "", steps) + repair.text
    gateway.run(f"set -e\npip() {{\n{release}\n}}\n{steps}", timeout=300)


def read(gateway: Gateway) -> list[str]:
    photo = gateway.run(f"cat {PHOTOS}/lobby", check=False).stdout
    return [*sql(gateway, "TABLE plate ORDER BY 1"), *sql(gateway, "TABLE room"), photo]


@pytest.fixture
def hotel(pair: Pair) -> Iterator[Pair]:
    pair.wait_until_whole()
    for gateway in (pair.passive, pair.active):
        gateway.run(PREPARE, timeout=600)
    try:
        for gateway in (pair.passive, pair.active):
            install(pair, gateway, LOCAL)
        yield pair
    finally:
        for gateway in (pair.passive, pair.active):  # a spare without the directory would get no failover
            gateway.run(UNDO, timeout=300)


def test_newly_shared_data_comes_from_the_gateway_that_served(hotel: Pair, report: Callable[[str], None]) -> None:
    hotel.wait_until_whole()
    active, passive = hotel.active, hotel.passive
    sql(active, "INSERT INTO plate SELECT generate_series(1, 30); INSERT INTO room VALUES (1, 'sea-view')")
    sql(passive, "INSERT INTO plate VALUES ('spare')")
    served = read(active)
    with no_sale_lost(hotel, "a firmware that shares more", report):
        install(hotel, passive, SHARED)
        for gateway, command in ((active, "maintenance on"), (passive, "failover")):
            assert "plate" in gateway.run(f"flask cluster {command}", check=False).stderr
        install(hotel, active, SHARED, keeps_role=True)
        assert within(20, lambda: read(passive) == served), read(passive)
    assert (hotel.active, read(active)) == (active, served)
    assert "plate" in passive.run("flask cluster database aside --json").stdout

    for gateway in (passive, active):
        sql(gateway, "CREATE TABLE spa AS SELECT 1 AS id")
    for title, release in LATER.items():
        with no_sale_lost(hotel, f"a firmware that {title}", report):
            first, second = hotel.passive, hotel.active
            install(hotel, first, release)
            for _ in range(2):  # there and back, while the gateways differ
                hotel.wait_until_whole()
                hotel.active.run("flask cluster failover")
            install(hotel, second, release)
