"""A host that writes at every request, in each usual way. The simulated pair and PostgreSQL must treat it alike."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from flask import Flask, abort, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import ForeignKey, delete, insert, text, update
from sqlalchemy.orm import Mapped, WriteOnlyMapped, mapped_column, relationship

from flask_hsmx_cluster import HSMXCluster

db = SQLAlchemy()


class Operator(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    seen: Mapped[int] = mapped_column(default=0)
    visits: WriteOnlyMapped[Visit] = relationship(back_populates="operator", passive_deletes=True)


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
    typed = text("update operator\nset seen = :seen\nwhere id = :id returning id")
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


def create_app(**config: Any) -> Flask:
    """Return an app that has one operator."""
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_FIRMWARE_VERSION="5", **config)
    db.init_app(app)
    HSMXCluster(app, db, permission=lambda action: True)
    with app.app_context():
        db.create_all()
        db.session.add(Operator(id=1))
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
