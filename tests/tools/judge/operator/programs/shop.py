"""A firmware whose version, models and declarations are in the file that ``RELEASE`` names."""

import json
import os
from pathlib import Path

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Column, Integer, Text

from flask_hsmx_cluster import HSMXCluster
from sample_app.lab.bare_firmware import read_environment


def create_app() -> Flask:
    release = json.loads(Path(os.environ["RELEASE"]).read_text())
    app = Flask(__name__)
    app.secret_key = "the same on both"
    app.config.update(read_environment(), SQLALCHEMY_DATABASE_URI=os.environ["SQLALCHEMY_DATABASE_URI"])
    app.config.update(release["config"])
    db = SQLAlchemy(app)
    for name in release["models"]:
        db.Table(name, Column("id", Integer, primary_key=True), Column("name", Text))
    HSMXCluster(app, db, allow_unprotected=True, scope=release["scope"])
    return app
