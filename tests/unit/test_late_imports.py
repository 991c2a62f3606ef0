"""A library that the host imports late is adapted during its import, and never by a request."""

import subprocess
import sys

import pytest

CREATE_APP = """
from flask import Flask
from flask_hsmx_cluster import HSMXCluster
app = Flask("firmware")
app.config["SECRET_KEY"] = "x"
HSMXCluster(app, allow_unprotected=True, firmware_version="1")
"""
IMPORT = """
from sqlalchemy.orm import Session
from alembic.autogenerate import compare_metadata
"""
CHECK = """
from importlib.resources import files
from alembic.migration import MigrationContext
from sqlalchemy import MetaData, create_engine
assert len(Session().dispatch.before_flush) == 1
connection = create_engine("sqlite://").connect()
connection.exec_driver_sql("ATTACH ':memory:' AS hsmx_cluster")
connection.exec_driver_sql("CREATE TABLE hsmx_cluster.ours (id integer)")
connection.exec_driver_sql("CREATE TABLE theirs (id integer)")
changes = compare_metadata(MigrationContext.configure(connection, opts={"include_schemas": True}), MetaData())
assert [table.name for _action, table in changes] == ["theirs"]
assert files("sqlalchemy.orm").joinpath("session.py").is_file()
"""


@pytest.mark.parametrize("steps", [(IMPORT, CREATE_APP), (CREATE_APP, CREATE_APP, IMPORT)], ids=["early", "late"])
def test_libraries_are_adapted_once_and_before_any_request(steps: tuple[str, ...]) -> None:
    subprocess.run([sys.executable, "-c", "".join((*steps, CHECK))], check=True)
