"""The firmware on which the contract runs: one shared table, a hook, and routes that show what a host sees."""

import os

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

from flask_hsmx_cluster import HSMXCluster, may_write, signals


def create_app() -> Flask:
    app = Flask(__name__)
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="5.2.03")
    app.config["SQLALCHEMY_DATABASE_URI"] = os.environ.get("SQLALCHEMY_DATABASE_URI", "sqlite://")
    for key in ("STATE_DIR", "NODE_NAME", "ALLOWED_UIDS", "CONNTRACK"):
        if value := os.environ.get(f"HSMX_CLUSTER_{key}"):
            app.config[f"HSMX_CLUSTER_{key}"] = value.strip("[]")
    db = SQLAlchemy(app)
    voucher = db.Table("voucher", db.Column("code", db.String, primary_key=True), info={"cluster": "shared"})
    cluster = HSMXCluster(app, db, allow_unprotected=True)

    @cluster.hook("after_active", limit_s=30)
    def read_vouchers(change):
        return change.role == "active" and list_vouchers() is not None

    @app.post("/tables")
    def create_tables():
        db.create_all()
        return {}

    @app.get("/vouchers")
    def list_vouchers():
        return list(db.session.scalars(db.select(voucher.c.code)))

    @app.post("/vouchers/<code>")
    def sell(code):
        db.session.execute(voucher.insert().values(code=code))
        db.session.commit()
        return {}

    @app.get("/badge")
    def badge():
        return {"role": cluster.role(), "may_write": may_write(db.session)}

    @app.get("/signals/<int:after>")
    def list_signals(after):
        kinds = []
        with signals.event_recorded.connected_to(lambda _app, kind, **_event: kinds.append(kind), app):
            cluster.send_events(after)
        return kinds

    return app
