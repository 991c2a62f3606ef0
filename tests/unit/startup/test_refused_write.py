"""A refused write is recognised as the cause of a failed load, whatever the app makes of the error."""

from contextlib import suppress
from unittest.mock import Mock

import click
import pytest
from flask import Flask
from psycopg.errors import ReadOnlySqlTransaction
from sqlalchemy import NullPool, create_engine, event

from flask_hsmx_cluster.installation import host_app

REFUSAL = ReadOnlySqlTransaction("This gateway is not the active one: started is shared data")


def caused(error: BaseException) -> BaseException:
    error.__context__ = REFUSAL
    return error


def swallow_refusal() -> None:
    engine = create_engine("sqlite://", poolclass=NullPool)
    with engine.connect() as connection, suppress(ReadOnlySqlTransaction):
        event.listen(engine, "do_execute", Mock(side_effect=REFUSAL))
        connection.exec_driver_sql("DELETE FROM started")


@pytest.mark.parametrize(
    "error",
    [
        REFUSAL,
        caused(SystemExit(1)),
        caused(click.ClickException("No database.")),
        RuntimeError("No database.", REFUSAL),
        RuntimeError(f"No database: {REFUSAL}"),
        ExceptionGroup("start", [KeyError(), REFUSAL]),
    ],
)
def test_wrapped_refusal_names_the_table(error: BaseException) -> None:
    with pytest.raises(host_app.AppNotLoaded, match="started is shared data") as raised:
        host_app.load(Mock(side_effect=error))
    assert "may_write" in raised.value.remedy


def test_caught_refusal_is_named_beside_the_later_failure() -> None:
    def create_app() -> Flask:
        swallow_refusal()
        raise KeyError("node")

    with pytest.raises(host_app.AppNotLoaded, match="started is shared data; then KeyError") as raised:
        host_app.load(create_app)
    assert "may_write" in raised.value.remedy


def test_app_that_starts_despite_a_refusal_has_loaded() -> None:
    assert host_app.load(lambda: swallow_refusal() or Flask("tolerant")).name == "tolerant"
