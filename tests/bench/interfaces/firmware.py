"""The benchmark's app, which has as many tables as the environment names. Each gateway gets a copy of this file."""

import os

import click
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy

db = SQLAlchemy()
for _name in os.environ["FIRMWARE_TABLES"].split():
    db.Table(
        _name,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.Text),
        sa.Column("cents", sa.Integer),
        sa.Column("at", sa.DateTime(timezone=True)),
    )


def create_plain_app() -> Flask:
    """Return the app without the extension, as a baseline."""
    app = Flask(__name__)
    app.secret_key = "a lab keeps no secrets"
    app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["SQLALCHEMY_DATABASE_URI"]
    app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"pool_pre_ping": True}
    db.init_app(app)

    @app.post("/sell")
    def sell() -> str:
        db.session.execute(db.metadata.tables["sale"].insert().values(name="web"))
        db.session.commit()
        return "Sold."

    @app.cli.command("sell")
    @click.argument("count", type=int)
    def send_sales(count: int) -> None:
        client = app.test_client()
        for _ in range(count):
            assert client.post("/sell").status_code == 200

    return app


def create_app() -> Flask:
    from flask_hsmx_cluster import HSMXCluster
    from sample_app.lab.bare_firmware import read_environment

    app = create_plain_app()
    app.config.update(read_environment())
    HSMXCluster(app, db, allow_unprotected=True)
    return app


def simulate() -> None:
    """Do what a test of the app does with a simulated pair."""
    from flask_hsmx_cluster.testing import SimulatedPair

    app = create_app()
    with app.app_context():
        db.create_all()
    with SimulatedPair(app) as pair:
        pair.fail_over()
