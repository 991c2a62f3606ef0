"""One turn of ``hsmx-cluster upgrade`` on a gateway without systemd. The judge restarts the units that it asks for."""

import json
import os
import sys
from pathlib import Path

from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.installation import machine
from flask_hsmx_cluster.installation.web_app import WebApp
from flask_hsmx_cluster.upgrade import procedure
from flask_hsmx_cluster.upgrade.options import Options


def main(home: str, uid: int, group: int, installer: list[str], migrate: list[str], lead: bool) -> None:
    def restart(unit: str) -> tuple[str, ...]:
        return "sh", "-c", 'touch "$0"; while [ -e "$0" ]; do sleep 0.05; done', f"{home}/restart-{unit}"

    machine.UPGRADE_DIRECTORY = Path(home, "upgrade")
    machine.UPGRADE_DIRECTORY.mkdir(exist_ok=True)
    procedure._build_restart_command = lambda: restart("agent")
    procedure.find_flask_command = lambda: ["true"]  # there are no units to renew
    procedure.list_app_services = dict
    app = Flask(__name__)
    app.secret_key = "none"
    app.config["HSMX_CLUSTER_STATE_DIR"] = os.environ["HSMX_CLUSTER_STATE_DIR"]
    HSMXCluster(app, allow_unprotected=True, firmware_version="none")
    web = WebApp(uid=uid, groups=(group,), directory=f"{home}/app", variables=dict(os.environ))
    with app.app_context():
        try:
            print(procedure.Upgrade(Options(tuple(installer), tuple(migrate), (restart("web"),), lead), web).run().next)
        except ClusterError as error:
            sys.exit(f"Error: {error.message} {error.remedy}")


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
