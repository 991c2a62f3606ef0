"""What guests and porters see after a fault. ``HSMX_SCREENSHOTS`` names a directory for pictures of it."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from flask import Flask, request
from flask_sqlalchemy import SQLAlchemy

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.testing import GATEWAY_KEY, SimulatedPair

from .admin import CLUSTER, PATIENCE_MS
from .conftest import serving
from .looks import flaws
from .served_page import tolerates_open_sockets

pytestmark = tolerates_open_sockets
SET_HIDDEN = """(value) => {
  Object.defineProperty(document, "hidden", {value, configurable: true});
  document.dispatchEvent(new Event("visibilitychange"));
}"""


@pytest.fixture
def shop() -> Iterator[Flask]:
    app = Flask(__name__)
    app.config.update(SECRET_KEY="x", SQLALCHEMY_DATABASE_URI="sqlite://", HSMX_CLUSTER_FIRMWARE_VERSION="5.3")
    db = SQLAlchemy(app)
    vouchers = db.Table("voucher", db.Column("code", db.String, primary_key=True), info={"cluster": "shared"})
    HSMXCluster(app, db, permission=lambda _action: request.endpoint != "buy")

    @app.get("/buy/<code>")
    def buy(code: str) -> str:
        db.session.execute(vouchers.insert().values(code=code))
        db.session.commit()
        return "Sold."

    with app.app_context():
        db.create_all()
        engine = db.engine
    yield app
    engine.dispose()


def test_a_silent_gateway_a_loose_sync_cable_and_a_wait(browser: Any, shop: Flask) -> None:
    with (
        SimulatedPair(shop, wait_when_behind=True) as pair,
        serving(lambda environ, start: shop({**environ, GATEWAY_KEY: pair.a}, start)) as on_a,
        serving(lambda environ, start: shop({**environ, GATEWAY_KEY: pair.b}, start)) as on_b,
        contextlib.closing(browser.new_context()) as context,
    ):
        context.set_default_timeout(PATIENCE_MS)
        context.clock.install()
        page = context.new_page()
        lose_and_find_gateway(page, on_a)

        pair.cut("sync")
        pair.wait(20)
        for name, address in (("a", on_a), ("b", on_b)):
            page.goto(address + CLUSTER)
            inspect(page, f"loose-sync-{name}")
            assert "sync" in page.inner_text("[data-key=cause]")
            assert "web app" not in page.inner_text(".hsmx-hero")

        assert page.goto(on_a + "/buy/first").status == 200
        pair.a.stop_agent()
        pair.a.power_off()
        assert page.goto(on_b + "/buy/second").status == 409
        inspect(page, "guest")
        assert "Please try again later." in page.inner_text("body")
        page.goto(on_b + CLUSTER)
        inspect(page, "wait")
        assert "The wait ends within" in page.inner_text("[data-key=remedy]")
        assert page.inner_text("[data-key=remedy] code") == "flask cluster take-over"
        press_take_over_twice(page)


def inspect(page: Any, name: str) -> None:
    for width in (390, 1280):
        page.set_viewport_size({"width": width, "height": 900})
        if directory := os.environ.get("HSMX_SCREENSHOTS"):
            page.screenshot(path=Path(directory, f"{name}-{width}.png"))
        assert not flaws(page)


def lose_and_find_gateway(page: Any, address: str) -> None:
    page.goto(address + CLUSTER)
    page.wait_for_selector("[data-peer-page*='//10.0.0.2:']")
    page.evaluate(SET_HIDDEN, True)
    assert page.title() == "Cluster status"
    page.route("**/status.json*", lambda route: route.abort())
    page.evaluate(SET_HIDDEN, False)
    page.wait_for_selector("[data-banner]")
    page.clock.fast_forward(15_000)
    page.wait_for_selector("h1:has-text('gateway-a has not answered since')")
    inspect(page, "dead-gateway")
    assert page.title() == page.inner_text("h1")
    assert "No answer" in page.text_content(".hsmx-diagram")
    assert "//10.0.0.2:" in page.get_attribute("a:text('Open the page of gateway-b')", "href")
    page.unroute("**/status.json*")
    page.wait_for_selector(".hsmx-box-active")
    assert page.title() == page.inner_text("h1") == "Guests are online and protected"


def press_take_over_twice(page: Any) -> None:
    page.click("a:has-text('Take over anyway')")
    page.wait_for_url("**/take-over")
    page.fill("#by", "Ada")
    page.check("#sure")
    sent = page.get_by_role("button", name="Take over now").evaluate("""(button) => {
      let sent = 0;
      document.addEventListener("submit", (event) => { sent += !event.defaultPrevented; });
      button.click();
      button.click();
      return sent;
    }""")
    assert sent == 1
    page.get_by_text("This gateway now accepts writes.").wait_for()
