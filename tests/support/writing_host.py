"""A host that writes at every request, in each usual way. The simulated pair and PostgreSQL must treat it alike."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from inspect import unwrap
from typing import Any
from unittest import mock

from flask import Flask, abort, request
from flask_sqlalchemy import SQLAlchemy
from psycopg import Cursor
from sqlalchemy import ForeignKey, delete, insert, text, update
from sqlalchemy.orm import Mapped, WriteOnlyMapped, mapped_column, relationship

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.web import dropped_writes

db = SQLAlchemy()


class Operator(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    seen: Mapped[int] = mapped_column(default=0)
    visits: WriteOnlyMapped[Visit] = relationship(back_populates="operator", passive_deletes=True)
    codes: Mapped[list[Code]] = relationship(cascade="all, delete-orphan")


class Code(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    operator_id: Mapped[int] = mapped_column(ForeignKey("operator.id"))


class Visit(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    operator_id: Mapped[int | None] = mapped_column(ForeignKey("operator.id"))
    operator: Mapped[Operator | None] = relationship(back_populates="visits")


class Hit(db.Model):
    __table_args__ = ({"info": {"cluster": "local"}},)
    id: Mapped[int] = mapped_column(primary_key=True)


def change_attribute() -> None:
    db.session.get(Operator, 1).seen += 1


def query_after_a_change() -> None:
    change_attribute()
    assert db.session.query(Operator).count() == 1


def change_in_a_savepoint() -> None:
    with db.session.begin_nested():
        change_attribute()


def use_the_engine(**options: Any) -> None:
    with db.engine.execution_options(**options).begin() as connection:
        connection.execute(Visit.__table__.insert())


def read_returned_rows() -> None:
    """A row that does not match must not appear, because a host may check a token in this way."""
    counting = update(Operator).values(seen=Operator.seen + 1).returning(Operator.id)
    assert db.session.execute(counting.where(Operator.id == 1)).scalar_one() == 1
    assert db.session.execute(counting.where(Operator.id == 2)).first() is None
    assert db.session.execute(counting.where(Operator.id.in_([1, 3])).returning(Operator.seen)).one()[0] == 1
    db.session.execute(insert(Visit).values(operator_id=1).returning(Visit.id)).scalar_one()
    assert db.session.execute(delete(Visit).where(Visit.id < 0).returning(Visit.id)).all() == []
    typed = text("update operator\nset seen = :seen\nwhere id = :id returning id /*route='%2F'*/;")
    assert db.session.execute(typed, {"seen": 7, "id": 1}).scalar_one() == 1


#: Each leaves the session's commit to its caller.
WRITES: dict[str, Callable[[], object]] = {
    "attribute": change_attribute,
    "autoflush": query_after_a_change,
    "savepoint": change_in_a_savepoint,
    "new objects": lambda: db.session.add_all([Visit(), Visit()]),
    "related object": lambda: db.session.add(Visit(operator=db.session.get(Operator, 1))),
    "deleted object": lambda: db.session.delete(db.session.get(Operator, 1)),
    "update": lambda: db.session.execute(update(Operator).values(seen=Operator.seen + 1)),
    "many rows": lambda: db.session.execute(Visit.__table__.insert(), [{"operator_id": 1}] * 2),
    "text": lambda: db.session.execute(text("update operator set seen = 7 where seen < :limit"), {"limit": 7}),
    "upsert": lambda: db.session.execute(text("INSERT INTO visit (id) VALUES (99) ON CONFLICT DO NOTHING")),
    "engine": use_the_engine,
    "returning": read_returned_rows,
}


def delete_object(*, commit: bool) -> None:
    db.session.delete(db.session.get(Code, 1))
    if commit:
        db.session.commit()


def remove_orphan() -> None:
    operator = db.session.get(Operator, 1)
    operator.codes.clear()
    operator.seen += 1


def run_sql(statement: str) -> Callable[[], object]:
    return lambda: db.session.execute(text(statement), {"one": 1})


#: Each way to delete, and the status that it gives in a request hook and in the permission callable.
DELETES: dict[str, tuple[Callable[[], object], int, int]] = {
    "by key": (run_sql("DELETE FROM code WHERE id = :one"), 200, 409),
    "by another column": (run_sql("DELETE FROM code WHERE operator_id = :one"), 200, 409),
    "all": (run_sql("delete from code;"), 200, 409),
    "returning": (run_sql("DELETE FROM code WHERE operator_id = :one RETURNING id"), 409, 409),
    "with": (run_sql("WITH old AS (SELECT 1) DELETE FROM code RETURNING id"), 409, 409),
    "no match": (run_sql("DELETE FROM code AS c WHERE c.id > :one"), 200, 200),
    "no match, returning": (run_sql("/* a */ DELETE FROM code WHERE id > :one RETURNING id /*b='%2F'*/"), 200, 200),
    "only the words": (run_sql("UPDATE operator SET seen = length('delete from x returning')"), 200, 200),
    "local": (run_sql("DELETE FROM hit"), 200, 200),
    "object": (lambda: delete_object(commit=True), 200, 409),
    "object, committed later": (lambda: delete_object(commit=False), 200, 409),
    "orphan": (remove_orphan, 200, 409),
}


def delete_as(writer: str) -> None:
    if writer in request.headers:
        DELETES[request.headers[writer]][0]()


def check_each_delete(app: Flask) -> None:
    """The app runs on a passive gateway, and has had no request."""
    app.before_request(lambda: delete_as("Hook"))
    app.after_request(lambda response: db.session.commit() or response)
    for name, (_delete, *expected) in DELETES.items():
        for writer, status in zip(("Hook", "Permission"), expected, strict=True):
            with app.test_client().get("/network/cluster/static/cluster.css", headers={writer: name}) as answer:
                assert answer.status_code == status, (name, writer)
    with app.app_context():
        assert db.session.query(Code).count() == 1


@contextmanager
def unpatched_psycopg() -> Iterator[Callable[[], bool]]:
    """Make psycopg as it is in a new worker. Yield a function that says whether it has been patched since."""
    with (
        mock.patch.multiple(Cursor, execute=unwrap(Cursor.execute), executemany=unwrap(Cursor.executemany)),
        mock.patch.object(dropped_writes, "patch_psycopg", cache(unwrap(dropped_writes.patch_psycopg))),
    ):
        yield lambda: hasattr(Cursor.execute, "__wrapped__")


def create_app(**config: Any) -> Flask:
    """Return an app that has one operator."""
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_FIRMWARE_VERSION="5", **config)
    db.init_app(app)
    HSMXCluster(app, db, permission=lambda action: delete_as("Permission") or True)
    with app.app_context():
        db.create_all()
        db.session.add(Operator(id=1, codes=[Code(id=1)]))
        db.session.commit()
    return app


def write_then_check_login() -> None:
    """Do the write that the request names, and a local one in the same transaction."""
    WRITES[request.headers["Write"]]()
    db.session.add(Hit())
    db.session.commit()
    if "Stranger" in request.headers:
        abort(401)


def count_rows(app: Flask) -> dict[str, int]:
    with app.app_context():
        counts = {model.__tablename__: db.session.query(model).count() for model in (Visit, Hit)}
        return {**counts, "seen": db.session.get(Operator, 1).seen}


def check_each_write_is_dropped(app: Flask) -> None:
    """The app has :func:`write_then_check_login` before each request, and runs on a passive gateway."""
    client = app.test_client()
    for write in WRITES:
        path = "/network/cluster/static/cluster.css"
        with client.get(path, headers={"Write": write}) as answer:
            assert answer.status_code == 200, write
        assert client.get(path, headers={"Write": write, "Stranger": "1"}).status_code == 401, write
        assert client.get("/", headers={"Write": write}).status_code == 409, write
    assert count_rows(app) == {"visit": 0, "hit": 2 * len(WRITES), "seen": 0}
