"""A host app with a database and hooks, for a simulated pair."""

from flask import Flask, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import text

from flask_hsmx_cluster import HSMXCluster, Shared


class Host:
    """A firmware with vouchers, a partly shared table, a local table, a service, hooks and a check."""

    def __init__(self, url: str = "sqlite://") -> None:
        self.app = app = Flask("firmware")
        app.config.update(
            SECRET_KEY="not a secret",
            TESTING=True,
            SQLALCHEMY_DATABASE_URI=url,
            HSMX_CLUSTER_FIRMWARE_VERSION="5.2.03",
            HSMX_CLUSTER_SERVICES=[{"name": "dhcp", "unit": "dnsmasq.service"}],
            HSMX_CLUSTER_HOOKS=[{"name": "lamp", "step": "after_active", "command": ["/no/such/program"]}],
        )
        self.db = db = SQLAlchemy(app)
        for name, declaration in {"voucher": "shared", "note": "local", "option": Shared(rows="id < 10")}.items():
            columns = db.Column("id", db.Integer, primary_key=True), db.Column("code", db.String)
            db.Table(name, *columns, info={"cluster": declaration})
        self.cluster = HSMXCluster(app, db, permission=lambda action: True)
        self.steps: list[tuple[str, str]] = []
        self.is_healthy = True
        for step in ("before_active", "after_active", "before_passive", "after_passive"):
            self.cluster.hook(step, name=step)(self._note_step)
        self.cluster.health_check("disk", lambda: self.is_healthy, every_s=1, moves_role=True)
        app.add_url_rule("/sell", "sell", lambda: self.run(request.get_data(as_text=True)) or "sold", methods=["POST"])
        with app.app_context():
            db.create_all()

    def _note_step(self, change) -> None:
        self.steps.append((self.cluster.status()["node"]["name"], change.step))

    def run(self, *statements: str) -> None:
        with self.app.app_context():
            for statement in statements:
                self.db.session.execute(text(statement))
            self.db.session.commit()

    def list_rows(self, table: str = "voucher") -> dict[int, str]:
        with self.app.app_context():
            return dict(self.db.session.execute(text(f"SELECT id, code FROM {table}")).all())
