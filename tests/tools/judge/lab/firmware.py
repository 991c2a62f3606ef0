"""The judge's shop, on the bare or the sample firmware. Each gateway gets a copy, so any version can load it."""

import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

import psycopg
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from sample_app.lab import bare_firmware

TABLES = """
CREATE TABLE sale (name text PRIMARY KEY, paid boolean NOT NULL);
CREATE TABLE metering (name text PRIMARY KEY, paid boolean NOT NULL);
CREATE TABLE counter (id int PRIMARY KEY, last int NOT NULL);
CREATE TABLE invoice (number int PRIMARY KEY, sale text NOT NULL);
CREATE TABLE unused_voucher (id int PRIMARY KEY);
CREATE TABLE ticket (id int PRIMARY KEY);
CREATE TABLE price (id int PRIMARY KEY, article text UNIQUE)"""
SHARED = ("sale", "counter", "invoice", "unused_voucher", "ticket", "price")
FIRST_REVISION = """
CREATE TABLE alembic_version (version_num varchar(32) PRIMARY KEY); INSERT INTO alembic_version VALUES ('1')"""
#: A slow payment holds one of the web server's threads this long.
PAYMENT_S = 0.5
_NEXT_INVOICE = (
    "INSERT INTO counter VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET last = counter.last + 1 RETURNING last"
)
_NEXT_VOUCHER = "DELETE FROM unused_voucher WHERE id = (SELECT min(id) FROM unused_voucher) RETURNING id"
#: A row is inserted and updated, so that a stream which drops either is found out.
_ROW = "INSERT INTO {0} VALUES (%(name)s, false)", "UPDATE {0} SET paid = true WHERE name = %(name)s"
_VOUCHER = """INSERT INTO voucher (code, hours, devices, note, state, created_at)
VALUES (%(name)s, 24, 1, '', 'unused', now())"""
_STATEMENTS = {
    "sale": [statement.format("sale") for statement in _ROW],
    "metering": [statement.format("metering") for statement in _ROW],
    "voucher": [_VOUCHER],
    "ticket": ["DELETE FROM ticket WHERE id = %(name)s::int"],
}


def create_app() -> Flask:
    app = bare_firmware.create_app(_declare_tables)
    app.add_url_rule("/welcome", "welcome", lambda: "Welcome")
    return _add_shop(app)


def create_sample_app() -> Flask:
    from sample_app import firmware

    app = firmware.create_app()
    _declare_tables(app.extensions["firmware_cluster"])
    return _add_shop(app)


def migrate() -> None:
    with _connect() as connection:
        connection.execute("ALTER TABLE invoice ADD COLUMN note text; UPDATE alembic_version SET version_num = '2'")


def _declare_tables(cluster: HSMXCluster) -> None:
    for table in SHARED:
        cluster.scope(table, "shared")
    cluster.scope("metering", "bulk")


def _add_shop(app: Flask) -> Flask:
    """Answer ``/shop/TABLE/NAME`` and ``/shop/FOLDER/NAME`` with the gateway's letter, once that write is durable.

    The numbers on a sale's receipt follow the letter.
    """
    pages: WSGIApplication = app.wsgi_app

    def shop(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        if not environ["PATH_INFO"].startswith("/shop/"):
            return pages(environ, start_response)
        if environ.get("QUERY_STRING") == "slowly":
            time.sleep(PAYMENT_S)
        numbers = []
        try:
            numbers = _write(*environ["PATH_INFO"].split("/")[2:])
            start_response("200 OK", [])
        except OSError, psycopg.Error:
            start_response("503 Service Unavailable", [])
        return [" ".join([Path.cwd().name, *numbers]).encode()]

    app.wsgi_app = shop  # type: ignore[method-assign]
    return app


def _connect() -> psycopg.Connection[Any]:
    """Open a new session, which gets changed defaults."""
    return psycopg.connect(os.environ["SQLALCHEMY_DATABASE_URI"].replace("+psycopg", ""))


def _write(place: str, name: str) -> list[str]:
    if place not in _STATEMENTS:
        _save_file(place, name)
        return []
    with _connect() as connection:
        for statement in _STATEMENTS[place]:
            connection.execute(statement, {"name": name})
        return _book(connection, name) if place == "sale" else []


def _book(connection: psycopg.Connection[Any], sale: str) -> list[str]:
    """Take the next invoice number, and a one-time voucher if one is left."""
    ((invoice,),) = connection.execute(_NEXT_INVOICE)
    connection.execute("INSERT INTO invoice VALUES (%s, %s)", [invoice, sale])
    return [f"invoice-{invoice}", *(f"voucher-{voucher}" for (voucher,) in connection.execute(_NEXT_VOUCHER))]


def _save_file(place: str, name: str) -> None:
    folder = Path("files", "portal", place)
    draft = folder / f"{name}.bak"  # such a name is never copied
    draft.write_text(f"{place}/{name}")
    draft.chmod(0o664)
    _flush(draft)
    draft.rename(folder / name)
    _flush(folder)


def _flush(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
