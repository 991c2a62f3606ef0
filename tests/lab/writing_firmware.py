"""An app that notes each of its starts in a table, before it has set up the extension."""

import os
from pathlib import Path

from flask import Flask
from sqlalchemy import create_engine

from flask_hsmx_cluster import HSMXCluster


def create_app() -> Flask:
    app = Flask(__name__)
    app.secret_key = "the same on both"
    engine = create_engine(os.environ["SQLALCHEMY_DATABASE_URI"])
    with engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO started DEFAULT VALUES")
    scope = {"sale": "shared", "started": Path(os.environ["KIND_FILE"]).read_text()}
    HSMXCluster(app, engine, allow_unprotected=True, firmware_version="6.0", scope=scope)
    return app
