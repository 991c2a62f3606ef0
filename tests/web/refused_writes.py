"""Writes of the host that the database refuses."""

import sqlite3
from typing import Any

from flask import Flask
from sqlalchemy import NullPool, create_engine, event
from sqlalchemy.exc import InternalError

GUARD = "This gateway is not the active one: public.voucher is shared data and cannot be changed here\nHINT:  Write ..."


class DriverError(Exception):
    """An error as psycopg raises it."""

    def __init__(self, message: str, sqlstate: str = "25006") -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


def refused(message: str = GUARD, sqlstate: str = "25006") -> InternalError:
    return InternalError("UPDATE voucher ...", {}, DriverError(message, sqlstate))


def write_through_an_engine() -> None:
    """Let SQLAlchemy itself raise the write fence's error."""

    class Refusal(sqlite3.InternalError):
        sqlstate = "25006"

    engine = create_engine("sqlite://", poolclass=NullPool)
    with engine.connect() as connection:
        event.listen(engine, "do_execute", lambda *_arguments: raise_(Refusal(GUARD)))
        connection.exec_driver_sql("DELETE FROM voucher")


def host(app: Flask, error: Exception) -> Any:
    """Add a view whose write fails to the app, and return a test client for it."""
    app.add_url_rule("/voucher", "voucher", lambda: raise_(error), methods=["GET", "POST"])
    app.config.update(PROPAGATE_EXCEPTIONS=False)
    return app.test_client()


def raise_(error: Exception) -> str:
    raise error
