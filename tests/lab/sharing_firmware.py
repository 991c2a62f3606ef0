"""An app whose second release shares a table, a directory and some excluded files that were local."""

import json
import os

from flask import Flask
from sqlalchemy import create_engine

from flask_hsmx_cluster import HSMXCluster


def create_app() -> Flask:
    app = Flask(__name__)
    app.secret_key = "the same on both"
    shares_more = os.environ["RELEASE"] == "2"
    trees = json.loads(os.environ.get("HSMX_CLUSTER_FILES", "[]"))  # the portal, and the photos
    app.config["HSMX_CLUSTER_FILES"] = trees if shares_more else [{**tree, "exclude": ["*.pdf"]} for tree in trees[:1]]
    scope = {"sale": "shared", "plate": "shared" if shares_more else "local"}
    engine = create_engine(os.environ["SQLALCHEMY_DATABASE_URI"])
    HSMXCluster(app, engine, allow_unprotected=True, firmware_version=f"6.{os.environ['RELEASE']}", scope=scope)
    return app
