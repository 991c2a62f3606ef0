"""The least firmware that can carry the extension: it starts fast, for tests and measurements."""

import json
import os
from collections.abc import Callable

from flask import Flask

from flask_hsmx_cluster import HSMXCluster


def read_environment() -> dict[str, object]:
    """Return the ``HSMX_CLUSTER_*`` keys. Numbers and lists are JSON; a version such as 5.2 stays a text."""
    return {
        key: json.loads(value) if value.isdigit() or value.startswith("[") else value
        for key, value in os.environ.items()
        if key.startswith("HSMX_CLUSTER_")
    }


def create_app(register: Callable[[HSMXCluster], None] = lambda cluster: None) -> Flask:
    """Return an app whose ``HSMX_CLUSTER_*`` keys come from the environment.

    :param register: registers hooks and the like.
    """
    app = Flask(__name__)
    app.secret_key = "a lab keeps no secrets"
    app.config.update(read_environment())
    cluster = HSMXCluster(app, allow_unprotected=True)
    register(cluster)
    return app
