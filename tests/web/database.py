"""The database of the web tests' pair, and the changes in its quarantine."""

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_hsmx_cluster.testing import Gateway, SimulatedPair
from flask_hsmx_cluster.testing.database.quarantine import Entry
from flask_hsmx_cluster.testing.database.tables import RowChange
from flask_hsmx_cluster.testing.inspector import QUARANTINE_JOBS
from flask_hsmx_cluster.testing.machine.loader import load

_COMMITTED_AT = datetime(2030, 5, 6, 11, 2, 13, tzinfo=UTC)
_KEPT_AT = datetime(2030, 5, 6, 11, 9, tzinfo=UTC)


def make_row(number: int, **values: object) -> dict[str, object]:
    """Return a row. Pages name it by its code, which is 8840 plus the number."""
    return {"id": 8840 + number, "code": str(8840 + number), "minutes": "60", "note": None, **values}


def make_change(number: int, **details: Any) -> dict[str, Any]:
    """Return the creation of a voucher, or with ``table``, ``old`` and ``new`` another change.

    The active gateway has the row ``present``, or else ``old``. The other keys are fields of :class:`Entry`.
    """
    change = {"id": number, "table": "voucher", "old": None, "new": make_row(number), "transaction": number}
    return change | {"batch": "0" * 32, "note": ""} | details


def make_conflict(number: int, minutes: str = "90") -> dict[str, Any]:
    """Return the change of a voucher that the active gateway has changed too."""
    return make_change(number, old=make_row(number, minutes="30"), present=make_row(number, minutes=minutes))


def make_room_deletion(number: int, **details: Any) -> dict[str, Any]:
    return make_change(number, table="room", old=make_row(number, code="12"), new=None, **details)


class Database:
    """The shared tables ``voucher`` and ``room``, in memory."""

    def __init__(self, app: Flask) -> None:
        app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
        self.db = db = SQLAlchemy(app)
        for name in ("voucher", "room"):
            texts = (db.Column(column, db.String) for column in ("code", "minutes", "note"))
            db.Table(name, db.Column("id", db.Integer, primary_key=True), *texts, info={"cluster": "shared"})
        with app.app_context():
            db.create_all()
            self._engine = db.engine

    def keep(self, pair: SimulatedPair, gateway: Gateway, changes: Iterable[dict[str, Any]]) -> None:
        server = gateway.server
        tables = {table.model.name: table for table in server.tables}
        with gateway.machine.scheduler.enter(), server.begin() as connection:
            for fields in map(dict, changes):
                table, old, new = tables[fields.pop("table")], fields.pop("old"), fields.pop("new")
                change = RowChange(table, ((old or new)["id"],), old, new)
                if present := fields.pop("present", old):
                    table.write(connection, change.key, present)
                server.quarantine.entries[fields["id"]] = Entry(
                    change=change,
                    node_id=server.node_id,
                    term=3,
                    committed_at=_COMMITTED_AT,
                    kept_at=_KEPT_AT,
                    **fields,
                )
        _recount(pair)

    def empty(self, pair: SimulatedPair) -> None:
        """Delete all rows and quarantined changes, and let the agents forget their last bulk action."""
        with pair.a.machine.scheduler.enter(), pair.a.server.begin() as connection:
            for table in pair.a.server.tables:
                connection.execute(table.model.delete())
        for gateway in pair.gateways:
            gateway.server.quarantine.entries.clear()
            gateway.inspector._call(_forget_bulk_action)
        _recount(pair)

    def close(self) -> None:
        self._engine.dispose()


def _forget_bulk_action(agent: Any) -> None:
    job = agent.get(load("quarantine.manager").QuarantineManager)._bulk
    job._state = job._idle


def _recount(pair: SimulatedPair) -> None:
    """Let each agent count its own quarantine, and then fetch the other one's count."""
    kept = [sum(entry.state == "kept" for entry in each.server.quarantine.entries.values()) for each in pair.gateways]

    def is_counted() -> bool:
        for job in QUARANTINE_JOBS:
            for gateway in pair.gateways:
                gateway.inspector.poll_now([job])
            pair.wait(0.05)
        return [count["waiting"] for count in pair.a.status()["data"]["quarantine"]] == kept

    pair.wait_until(is_counted)
