"""What users of the host see when PostgreSQL refuses a write on the passive gateway: through SQLAlchemy and Flask."""

from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest
from flask import Flask, request
from flask_sqlalchemy import SQLAlchemy
from psycopg import sql
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.exc import DBAPIError
from werkzeug.security import check_password_hash, generate_password_hash

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.scope.host_app import host_database
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage import schema
from tests.manual.pages import blocks, run_recipe
from tests.support import writing_host
from tests.support.writing_host import db

from .conftest import Pair

SCOPE = Scope((TableScope("public", "voucher", "shared"), TableScope("public", "note", "local")))
HOST_SCOPE = Scope(tuple(TableScope("public", name, "shared") for name in ("operator", "visit", "code")))


def configure(pair: Pair, directory: Path) -> dict[str, Any]:
    return {
        "SQLALCHEMY_DATABASE_URI": "postgresql+psycopg://",
        "SQLALCHEMY_ENGINE_OPTIONS": {"creator": lambda: pair.b.connect(autocommit=False)},
        "HSMX_CLUSTER_STATE_DIR": str(directory),
    }


def make_passive(pair: Pair, scope: Scope) -> None:
    with pair.b.connect() as agent:
        schema.install(agent, "b" * 32, "a" * 32)
        write_fence.arm(agent, scope)


def app_on(engine: Engine, directory: Path) -> Any:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_STATE_DIR=str(directory), HSMX_CLUSTER_FIRMWARE_VERSION="5")
    HSMXCluster(app, engine, allow_unprotected=True)

    @app.post("/<any(voucher, note):table>/<int:number>")
    def add(table: str, number: int) -> str:
        with engine.begin() as connection:
            connection.execute(text(f"INSERT INTO {table} VALUES (:number)"), {"number": number})
        return "added"

    return app.test_client()


def test_refused_write_renders_an_error_page(pair: Pair, tmp_path: Path) -> None:
    engine = create_engine("postgresql+psycopg://", creator=lambda: pair.b.connect(autocommit=False))
    client = app_on(engine, tmp_path)
    with pair.b.connect() as agent:
        agent.execute("CREATE TABLE voucher (id int PRIMARY KEY); CREATE TABLE note (id int PRIMARY KEY)")
        schema.install(agent, "b" * 32, "a" * 32)
        write_fence.arm(agent, SCOPE)

        answer = client.post("/voucher/1")
        assert answer.status_code == 409
        assert "This gateway is passive" in answer.text
        assert client.post("/voucher/1", json={}).json["error"]["code"] == "not_active"
        assert client.post("/note/1").text == "added"
        client.application.config["PROPAGATE_EXCEPTIONS"] = False
        assert client.post("/note/1").status_code == 500, "any other error of the database stays what it is"

        write_fence.grant_lease(agent, 1, boot_time_s() + 60)
        assert client.post("/voucher/1").text == "added"
        assert agent.execute("SELECT count(*) FROM voucher").fetchone() == (1,)
    engine.dispose()


def test_the_manuals_function_sees_a_caught_refusal_of_sqlalchemy_only(pair: Pair, tmp_path: Path) -> None:
    engine = create_engine("postgresql+psycopg://", creator=lambda: pair.b.connect(autocommit=False))
    client = app_on(engine, tmp_path)
    run_recipe("def report_refused_write", app=client.application, cluster=HSMXCluster())

    @client.application.post("/caught/<how>/<value>")
    def add_and_catch(how: str, value: str) -> tuple[str, int]:
        with suppress(DBAPIError, psycopg.Error), engine.begin() as connection:
            execute = connection.exec_driver_sql if how == "sqlalchemy" else connection.connection.cursor().execute
            execute("INSERT INTO voucher VALUES (%s::int)", (value,))
        return "Check your input.", 400

    with pair.b.connect() as agent:
        agent.execute("CREATE TABLE voucher (id int PRIMARY KEY); CREATE TABLE note (id int PRIMARY KEY)")
    make_passive(pair, SCOPE)
    paths = ("sqlalchemy/1", "sqlalchemy/no-number", "psycopg/1")
    assert [client.post(f"/caught/{path}").status_code for path in paths] == [409, 400, 400]
    engine.dispose()


@pytest.mark.parametrize("end", ["after_request", "teardown_request"])
def test_the_clusters_views_drop_the_hosts_refused_writes(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    app = writing_host.create_app(**configure(pair, tmp_path))
    monkeypatch.setitem(
        writing_host.WRITES, "autocommit", lambda: writing_host.use_the_engine(isolation_level="AUTOCOMMIT")
    )

    def use_psycopg(autocommit: bool) -> None:
        with pair.b.connect(autocommit=autocommit) as connection:
            counting = "UPDATE operator SET seen = seen + %s WHERE id = %s RETURNING id"
            assert connection.execute(counting, (5, 1)).fetchall() == [(1,)]
            connection.execute(sql.SQL("DELETE FROM {}").format(sql.Identifier("operator")))
            connection.cursor().executemany("INSERT INTO visit (operator_id) VALUES (%s)", [(1,), (1,)])
            if not autocommit:
                connection.execute("INSERT INTO hit DEFAULT VALUES")
                connection.rollback()

    def use_t_strings() -> None:
        """Their values become part of the statement's text."""
        with pair.b.connect(autocommit=True) as connection:
            for typed in ("x", "a WHERE true RETURNING id", "select; from 100%s?", "it's \\' -- /*"):
                for number, rows in ((1, [(1,)]), (2, [])):
                    where = t"WHERE id = {number} AND {typed} <> '' RETURNING id"
                    counting = t"UPDATE {'operator':i} SET seen = length({typed}) {where:q}"
                    assert connection.execute(counting).fetchall() == rows
                assert connection.execute(t"DELETE FROM code WHERE id::text = {typed} RETURNING id").fetchall() == []
                adding = t"INSERT INTO visit (operator_id) VALUES (sign(length({typed}))) RETURNING id"
                assert connection.execute(adding).fetchall() == [(None,)]

    for name, write in {
        "t-strings": use_t_strings,
        "psycopg": lambda: use_psycopg(False),
        "psycopg with autocommit": lambda: use_psycopg(True),
        "raw connection": lambda: db.session.connection().connection.cursor().execute(b"UPDATE operator SET seen = 1"),
    }.items():
        monkeypatch.setitem(writing_host.WRITES, name, write)
    app.before_request(lambda: writing_host.write_then_check_login() if "Write" in request.headers else None)
    getattr(app, end)(lambda response: db.session.commit() or response)
    with pair.b.connect() as agent:

        @app.before_request
        def write_then_lose_the_lease() -> None:
            if "Write" not in request.headers:
                writing_host.WRITES["autoflush"]()
                write_fence.revoke_lease(agent)

        schema.install(agent, "b" * 32, "a" * 32)
        write_fence.arm(agent, HOST_SCOPE)
        writing_host.check_each_write_is_dropped(app)

        write_fence.grant_lease(agent, 1, boot_time_s() + 600)
        assert app.test_client().get("/network/cluster/api/openapi.json").status_code == 200
        assert writing_host.count_rows(app)["seen"] == 0
    with app.app_context():
        db.engine.dispose()


def test_a_delete_that_a_login_may_rely_on_is_refused(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def use_cursor(statement: str) -> Any:
        return lambda: db.session.connection().connection.cursor().execute(statement, (1,)) and db.session.commit()

    for statement, *expected in (
        ("DELETE FROM code WHERE id = %s", 200, 409),
        ("DELETE FROM code WHERE id > %s RETURNING id", 200, 200),
        ("DELETE FROM code WHERE operator_id = %s RETURNING id", 409, 409),
        ("DELETE FROM code USING operator o WHERE o.id = %s", 200, 409),
        ("DELETE FROM code USING operator o WHERE o.id > %s", 200, 200),
    ):
        monkeypatch.setitem(writing_host.DELETES, statement, (use_cursor(statement), *expected))
    app = writing_host.create_app(**configure(pair, tmp_path))
    make_passive(pair, HOST_SCOPE)
    with writing_host.unpatched_psycopg():
        writing_host.check_each_delete(app)
    with app.app_context():
        db.engine.dispose()


def test_a_request_that_the_fence_surprises_is_repeated_with_psycopg_patched(pair: Pair, tmp_path: Path) -> None:
    app = writing_host.create_app(**configure(pair, tmp_path))
    make_passive(pair, HOST_SCOPE)
    with pair.b.connect() as agent, writing_host.unpatched_psycopg():
        write_fence.grant_lease(agent, 1, boot_time_s() + 600)

        @app.before_request
        def lose_the_lease_then_write() -> None:
            write_fence.revoke_lease(agent)
            db.session.connection().connection.cursor().execute("UPDATE operator SET seen = 1")

        answer = app.test_client().get("/network/cluster/api/openapi.json", follow_redirects=True)
        assert [each.status_code for each in (*answer.history, answer)] == [307, 200]
    with app.app_context():
        db.engine.dispose()


@pytest.mark.parametrize("place", ["permission", "login form"])
def test_the_manuals_recipe_locks_out_and_uses_up_a_code_on_the_passive_gateway(
    pair: Pair, tmp_path: Path, place: str
) -> None:
    app = Flask("firmware")
    app.config.update(configure(pair, tmp_path))
    own = SQLAlchemy(app)
    recipe: dict[str, Any] = {"db": own, "check_password_hash": check_password_hash}
    exec(next(block.text for block in blocks("python") if block.page.name == "security.md"), recipe)
    HSMXCluster(
        app,
        own,
        firmware_version="5",
        permission=lambda _: recipe["use_code"](*request.authorization.parameters.values()),
    )

    @app.post("/login")
    def login() -> tuple[str, int]:
        return "", 200 if recipe["use_code"](**request.form) else 403

    with app.app_context():
        own.create_all()
        code_hash = generate_password_hash("right", "pbkdf2:sha256:1")
        own.session.add_all(recipe["Technician"](name=name, code_hash=code_hash) for name in ("ada", "bob"))
        own.session.commit()
        make_passive(pair, host_database().declared().scope)

    def log_in(name: str, code: str) -> int:
        if place == "login form":
            return app.test_client().post("/login", data={"name": name, "code": code}).status_code
        return app.test_client().get("/network/cluster/api/openapi.json", auth=(name, code)).status_code

    assert [log_in("ada", code) for code in ("wrong", "right", "right")] == [403, 200, 403]
    assert [log_in("bob", code) for code in ["wrong"] * 5 + ["right"]] == [403] * 6
    with app.app_context():
        own.engine.dispose()
