"""The judge's shop, on the bare or the sample firmware. Each gateway gets a copy, so any version can load it."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

import psycopg
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from sample_app.lab import bare_firmware

TABLES = """
CREATE TABLE sale (name text PRIMARY KEY, paid boolean NOT NULL);
CREATE TABLE metering (name text PRIMARY KEY, paid boolean NOT NULL)"""
#: A row is inserted and updated, so that a stream which drops either is found out.
_ROW = "INSERT INTO {0} VALUES (%(name)s, false)", "UPDATE {0} SET paid = true WHERE name = %(name)s"
_VOUCHER = """INSERT INTO voucher (code, hours, devices, note, state, created_at)
VALUES (%(name)s, 24, 1, '', 'unused', now())"""
_STATEMENTS = {
    "sale": [statement.format("sale") for statement in _ROW],
    "metering": [statement.format("metering") for statement in _ROW],
    "voucher": [_VOUCHER],
}


def create_app() -> Flask:
    return _add_shop(bare_firmware.create_app(_declare_tables))


def create_sample_app() -> Flask:
    from sample_app import firmware

    app = firmware.create_app()
    _declare_tables(app.extensions["firmware_cluster"])
    return _add_shop(app)


def _declare_tables(cluster: HSMXCluster) -> None:
    cluster.scope("sale", "shared")
    cluster.scope("metering", "bulk")


def _add_shop(app: Flask) -> Flask:
    """Answer ``/shop/TABLE/NAME`` and ``/shop/FOLDER/NAME`` with the gateway's letter, once that write is durable."""
    pages: WSGIApplication = app.wsgi_app

    def shop(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        if not environ["PATH_INFO"].startswith("/shop/"):
            return pages(environ, start_response)
        try:
            _write(*environ["PATH_INFO"].split("/")[2:])
            start_response("200 OK", [])
        except (OSError, psycopg.Error):
            start_response("503 Service Unavailable", [])
        return [Path.cwd().name.encode()]

    app.wsgi_app = shop  # type: ignore[method-assign]
    return app


def _write(place: str, name: str) -> None:
    if place in _STATEMENTS:
        # A new session gets changed defaults.
        with psycopg.connect(os.environ["SQLALCHEMY_DATABASE_URI"].replace("+psycopg", "")) as connection:
            for statement in _STATEMENTS[place]:
                connection.execute(statement, {"name": name})
        return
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
