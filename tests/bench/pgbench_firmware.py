"""A firmware that shares pgbench's tables. A bulk table, such as a hotel's accounting, gives it a second stream."""

import os

import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_hsmx_cluster import HSMXCluster
from sample_app.lab.bare_firmware import read_environment

TABLES = ("pgbench_accounts", "pgbench_branches", "pgbench_tellers", "pgbench_history")
BULK_TABLE = "accounting"


def create_app() -> Flask:
    app = Flask(__name__)
    app.secret_key = "a lab keeps no secrets"
    app.config.update(read_environment())
    app.config["SQLALCHEMY_DATABASE_URI"] = os.environ.get("SQLALCHEMY_DATABASE_URI", "postgresql+psycopg://hsmx@/hsmx")
    db = SQLAlchemy(app)
    if os.environ.get("FIRMWARE_HAS_BULK_TABLE"):
        db.Table(BULK_TABLE, sa.Column("id", sa.Integer, primary_key=True), info={"cluster": "bulk"})
    HSMXCluster(app, db, allow_unprotected=True, scope=dict.fromkeys(TABLES, "shared"))
    return app
