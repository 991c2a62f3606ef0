"""The language of the cluster's pages. They must open while the database is down, so a file has a copy of it."""

import json
from pathlib import Path

from flask import current_app

from .network import write_atomically


def save(interface: str) -> None:
    write_atomically(_get_path(), {"interface": interface})


def read() -> str:
    try:
        return str(json.loads(_get_path().read_text())["interface"])
    except FileNotFoundError:  # before the first request
        return "en"


def _get_path() -> Path:
    return Path(current_app.config["FIRMWARE_STATE_DIR"], "language.json")
