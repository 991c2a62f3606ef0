"""The demo without root has no dead end: each link and button works, or is disabled and says why."""

import contextlib
import secrets
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster.replication.storage.quarantine_filter import Filter
from flask_hsmx_cluster.testing import get_pair
from flask_hsmx_cluster.testing.lab_page import bench
from flask_hsmx_cluster.testing.site import build_settings
from sample_app.demo.simulation import create_app
from sample_app.firmware.models import Voucher, db

from .admin import CLUSTER, PATIENCE_MS, logged_in
from .conftest import serving
from .looks import VIEWS
from .presser import Presser

AT_VIRTUAL_IP = r"^http://127\.0\.0\.1:\d+/(?!gateway-)"
UPSETTING = "^bar|simulated-pair|logout|leave|maintenance|failover|take-over|replace|rehearsal|quarantine|create|join"
FIELDS = {
    "/login#(user|password)": "admin",
    "/firewall#port": "80{}",
    "#ping_pongs": "7",
    "/create#vip0-port": "lan0",
    "/create#vip0-address": "10.0.0.100/24",
    "/(create|join)#sync-(mine-)?port": "sync0",
    "/create#sync-mine-address": "192.168.254.1/30",
    "/join#sync-address": "192.168.254.2/30",
    "/join#address": "192.168.254.1",
    "/add/\\w+#\\w+-port": "lan0",
    "#network-address": "10.20.{}.1/24",
    "#alias-address": "10.0.0.{}",
    "#list-lines": "10.0.0.{}",
    "#route-destination": "10.77.{}.0/24",
    "#route-via": "10.0.0.254",
    "/notifications/\\w+#name": "n{}",
    "/mail#address": "mail.example.com",
    "/mail#(sender|recipients)": "night@example.com",
    "/webhook#address": "https://monitor.example.com/alarms",
    "/syslog#address": "192.0.2.7:514",
    "#(id|names|sure)": "ticked",
    "/take-over#by": "Ada",
}


class Demo:
    """Brings the demo into the states whose pages have buttons of their own."""

    def __init__(self, app: Flask, address: str, presser: Presser) -> None:
        self._app = app
        self._pair = get_pair(app)
        self.address = address
        self.presser = presser

    def _act(self, action: str) -> None:
        done = self._app.test_client().post("/simulated-pair/act", json={"action": action}, headers={"X-Lab": "1"})
        assert done.status_code == 200, done.text

    def _read_lab(self) -> Any:
        return self._app.test_client().get("/simulated-pair/state.json").json

    def make_whole(self) -> None:
        pair = self._pair
        pair.wait_until(lambda: not self._read_lab()["forming"])
        self._act("mend")
        pair.wait_until(lambda: all(each.role != "unknown" for each in pair.gateways))
        if not all(each.status()["peer"] for each in pair.gateways):
            self._act("dissolve")
            pair.form()
        for gateway in pair.gateways:
            if gateway.inspector.is_in_maintenance():
                gateway.call("maintenance", on=False)
        pair.wait_until_ready()
        pair.wait_until(
            lambda: {each["role"] for each in self._read_lab()["gateways"].values()} == {"active", "passive"}
        )

    def fill_quarantine(self) -> None:
        self.make_whole()
        pair = self._pair
        if any(gateway.server.quarantine.select(Filter()) for gateway in pair.gateways):
            return
        self._act("split")
        pair.wait_until(lambda: all(gateway.server.has_lease for gateway in pair.gateways))
        for gateway in pair.gateways * 4:
            with gateway.serve(), self._app.app_context():
                sale = {"hours": 1, "devices": 1, "note": "", "state": "unused", "created_at": datetime.now()}
                db.session.add(Voucher(code=secrets.token_hex(7), **sale))
                db.session.commit()
        self._act("mend")
        pair.wait_until(lambda: any("quarantine" in alarm["key"] for alarm in pair.a.status()["alarms"]))
        pair.wait_until_ready()

    def lose_peer(self) -> None:
        pair = self._pair
        if pair.b.agent_runs or not pair.a.status()["peer"]:
            self.make_whole()
            pair.b.kill_agent()
            pair.wait_until(lambda: pair.a.role == "active" and pair.a.status()["peer"]["role"] == "unknown")

    def dissolve(self) -> None:
        self._act("dissolve")

    def await_second_gateway(self) -> None:
        self.dissolve()
        self.presser.fields["/join#code"] = self._pair.a.call("create", settings=build_settings())["code"]


@pytest.fixture
def demo(browser: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Demo]:
    monkeypatch.setattr(bench, "POLL_INTERVAL_S", 1.0)  # its polls cost more than the pair
    app = create_app(tmp_path)
    options = {**VIEWS["desktop, light"], "bypass_csp": True}
    with get_pair(app), serving(app) as address, contextlib.closing(browser.new_context(**options)) as context:
        context.set_default_timeout(PATIENCE_MS)
        page = logged_in(context, address)
        page.wait_for_url(address + CLUSTER)
        yield Demo(app, address, Presser(page, FIELDS, UPSETTING))
    with app.app_context():
        db.engine.dispose()


def test_every_link_and_the_buttons_that_need_real_programs_lead_to_no_error(demo: Demo) -> None:
    demo.presser.explore(demo.address + CLUSTER, demo.make_whole, AT_VIRTUAL_IP, pressing="notifications|pppoe")
    assert demo.presser.errors == []
    assert any(key.startswith("Test ") for key in demo.presser.seen)


@pytest.mark.thorough
def test_every_button_of_a_whole_pair_works_or_says_that_it_needs_real_gateways(demo: Demo) -> None:
    demo.presser.explore(demo.address + CLUSTER, demo.make_whole, AT_VIRTUAL_IP)
    assert demo.presser.errors == []


@pytest.mark.thorough
def test_the_buttons_of_the_other_states_work(demo: Demo) -> None:
    presser = demo.presser
    presser.seen.update(["Log out /logout", "bar: Form the pair yourself"])
    for restore, gateway, page, button in (
        (demo.fill_quarantine, "", "quarantine", "Discard"),
        (demo.lose_peer, "", "replace", "Replace it"),
        (demo.dissolve, "/gateway-a", "create", "Create the cluster"),
        (demo.await_second_gateway, "/gateway-b", "join", "Join"),
    ):
        start = f"{demo.address}{gateway}{CLUSTER}{page}"
        presser.explore(start, restore, f"^{start}")
        assert any(key.startswith(button) for key in presser.seen), presser.seen
    assert presser.errors == []
