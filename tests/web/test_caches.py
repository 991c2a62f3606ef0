"""The manual's recipes for caches, and ``cluster.active_term()``. Each app stands for one worker of one gateway."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from flask import Flask
from flask_caching import Cache
from flask_sqlalchemy import SQLAlchemy

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.testing import SimulatedPair
from tests.manual.pages import run_recipe


class Shop:
    """An app on a simulated pair. It caches the price as the manual says: in its memory, and in files."""

    def __init__(self, directory: Path) -> None:
        self.app = app = Flask("shop")
        app.config.update(SECRET_KEY="x", SQLALCHEMY_DATABASE_URI="sqlite://")
        db = SQLAlchemy(app)
        db.Table("rate", db.Column("id", db.Integer, primary_key=True))
        self.cluster = cluster = HSMXCluster(app, db, allow_unprotected=True, firmware_version="1")
        cache = Cache(app, config={"CACHE_TYPE": "FileSystemCache", "CACHE_DIR": str(directory)})
        run_recipe("def clear_cache", cluster=cluster, cache=cache)
        prices = run_recipe("def clear_old_prices", cluster=cluster, app=app)["prices"]
        #: Stands for the row. A change without a request is one that the other gateway has saved.
        self.price = "5"
        app.add_url_rule("/memory", "memory", lambda: prices.setdefault("day", self.price))
        app.add_url_rule("/files", "files", cache.cached()(lambda: self.price))
        with app.app_context():
            db.create_all()
        self.pair = SimulatedPair(app, wait_when_behind=True)

    def ask(self, path: str) -> str:
        return self.app.test_client().get(path).text


@pytest.fixture(scope="module")
def shared_shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    shop = Shop(tmp_path_factory.mktemp("cache"))
    with shop.pair:
        yield shop


@pytest.fixture
def shop(shared_shop: Shop) -> Shop:
    shared_shop.pair.reset()
    return shared_shop


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/memory", "/files"])
def test_a_worker_that_got_no_request_while_passive_serves_the_new_price(shop: Shop, path: str) -> None:
    for new in ("9", "12"):
        cached = shop.ask(path)
        shop.price = new
        assert shop.ask(path) == cached != new
        shop.pair.a.make_passive()
        shop.pair.a.make_active()
        assert shop.ask(path) == new


@pytest.mark.slow
def test_a_worker_keeps_nothing_that_it_has_read_while_passive(shop: Shop) -> None:
    shop.pair.a.make_passive()
    for shop.price in ("20", "21"):
        assert shop.ask("/memory") == shop.price


@pytest.mark.slow
def test_there_is_no_active_term_while_writes_wait_for_newer_rows(shop: Shop) -> None:
    pair = shop.pair
    pair.a.make_passive()
    pair.a.power_off()
    pair.b.power_off()
    pair.a.power_on()
    pair.wait_until(lambda: pair.a.role == "active")
    assert shop.cluster.active_term() is None
    pair.wait(120)
    assert shop.cluster.active_term() == pair.a.status()["node"]["term"]


def test_there_is_no_active_term_without_the_agent(shop: Shop) -> None:
    shop.pair.a.kill_agent()
    assert (shop.cluster.role(), shop.cluster.active_term()) == ("unknown", None)
    shop.price = "30"
    assert shop.ask("/memory") == "30"
