"""An app that caches its price in files and in each worker's memory, with the manual's recipes."""

import os

from flask import Flask
from flask_caching import Cache
from sqlalchemy import create_engine

from flask_hsmx_cluster import HSMXCluster
from tests.manual.pages import run_recipe


def create_app() -> Flask:
    app = Flask(__name__)
    app.secret_key = "the same on both"
    engine = create_engine(os.environ["SQLALCHEMY_DATABASE_URI"], pool_pre_ping=True)
    cluster = HSMXCluster(app, engine, allow_unprotected=True, firmware_version="6.0", scope={"rate": "shared"})
    cache = Cache(app, config={"CACHE_TYPE": "FileSystemCache", "CACHE_DIR": os.environ["CACHE_DIR"]})
    run_recipe("def clear_cache", cluster=cluster, cache=cache)
    prices = run_recipe("def clear_old_prices", cluster=cluster, app=app)["prices"]

    def read_price() -> int:
        with engine.connect() as connection:
            return connection.exec_driver_sql("SELECT price FROM rate").scalar_one()

    @app.get("/price")
    def show() -> dict[str, object]:
        is_cached = "day" in prices and cache.has("day")
        cache.add("day", read_price(), timeout=0)
        memory = prices.setdefault("day", read_price())
        return {"worker": os.getpid(), "is_cached": is_cached, "prices": [cache.get("day"), memory]}

    return app
