"""Hosts that make a new app for each test, or that roll each test back."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from flask import Flask
from sqlalchemy import Connection
from sqlalchemy.orm import scoped_session, sessionmaker

from flask_hsmx_cluster import ConfigError, HSMXCluster, extension, may_write
from flask_hsmx_cluster.replication.scope.host_app import host_database
from flask_hsmx_cluster.services.config import ServicesConfig
from flask_hsmx_cluster.testing import SimulatedPair
from tests.support import writing_host
from tests.support.writing_host import Visit, db


def make_app() -> Flask:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_FIRMWARE_VERSION="5")
    return app


def call_functions(app: Flask) -> dict[str, object]:
    """Return the result of each function, found by the number that the agent is told."""
    with app.app_context():
        services = ServicesConfig.from_json(extension.agent_config(["/bin/flask"]).services)
        functions = extension.state().hooks
    return {each.name: functions[each.number].function() for each in (*services.hooks, *services.checks)}


@pytest.mark.parametrize("declares_first", [False, True])
def test_each_app_of_a_factory_has_its_own_declarations(declares_first: bool) -> None:
    cluster = HSMXCluster(allow_unprotected=True)
    cluster.hook("after_active", name="module")(lambda: "shared")

    def create_app() -> Flask:
        app = make_app()
        if not declares_first:
            cluster.init_app(app)
        cluster.hook("after_passive", name="hook")(lambda: app)
        cluster.health_check("check", lambda: app)
        cluster.scope("voucher", "local")
        if declares_first:
            cluster.init_app(app)
        return app

    apps = [create_app() for _ in range(3)]
    cluster.health_check("late", lambda: "shared")
    for app in apps:
        assert call_functions(app) == {"module": "shared", "hook": app, "check": app, "late": "shared"}
        with app.app_context():
            assert dict(host_database().declarations) == {"voucher": "local"}


@pytest.mark.parametrize("before_init", [0, 1, 2])
def test_two_hooks_of_one_name_in_one_app_are_refused(before_init: int) -> None:
    app, cluster = make_app(), HSMXCluster(allow_unprotected=True)
    steps = [lambda: cluster.hook("after_active", name="bell")(print)] * 2
    steps.insert(before_init, lambda: cluster.init_app(app))
    for step in steps:
        step()
    with pytest.raises(ConfigError, match="twice"):
        call_functions(app)


@contextmanager
def roll_back(app: Flask, how: str) -> Iterator[Connection]:
    with app.app_context():
        engines, engine = db.engines, db.engine
    with engine.connect() as connection, pytest.MonkeyPatch.context() as patch:
        connection.exec_driver_sql("BEGIN")  # SQLite's driver would begin only at the first write
        if how == "engines":
            patch.setitem(engines, None, connection)
            patch.setitem(db.session.session_factory.kw, "join_transaction_mode", "create_savepoint")
        else:
            factory = sessionmaker(connection, join_transaction_mode="create_savepoint")
            patch.setattr(db, "session", scoped_session(factory))
        yield connection


@pytest.mark.slow
@pytest.mark.parametrize(
    ("how", "file", "pair_first"), [("engines", "db", False), ("engines", "", True), ("session", "", False)]
)
def test_the_pair_works_inside_a_tests_transaction(tmp_path: Path, how: str, file: str, pair_first: bool) -> None:
    app = writing_host.create_app(SQLALCHEMY_DATABASE_URI=f"sqlite:///{tmp_path / file if file else ':memory:'}")

    @app.post("/")
    def visit() -> str:
        db.session.add(Visit())
        db.session.commit()
        return ""

    def count() -> int:
        return connection.exec_driver_sql("SELECT count(*) FROM visit").scalar()

    client = app.test_client()
    with ExitStack() as stack:
        pair = stack.enter_context(SimulatedPair(app)) if pair_first else None
        connection = stack.enter_context(roll_back(app, how))
        client.post("/")
        pair = pair or stack.enter_context(SimulatedPair(app))
        pair.fail_over()
        assert (client.post("/").status_code, may_write(connection), count()) == (409, False, 1)

        pair.cut()
        with pair.b.serve():
            client.post("/")
        client.post("/")
        assert count() == 3
        pair.restore()
        pair.wait_until(lambda: count() == 2)  # the loser's row is in quarantine
    assert writing_host.count_rows(app)["visit"] == 0
    with app.app_context():
        db.engine.dispose()
