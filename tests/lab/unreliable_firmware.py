"""The sample firmware, which first runs what a test has put into the gateway's file ``at_start.py``."""

from pathlib import Path

from flask import Flask

from sample_app import firmware


def create_app() -> Flask:
    app = firmware.create_app()
    if (path := Path("at_start.py")).exists():
        with app.app_context():
            exec(compile(path.read_text(), path.resolve(), "exec"), {"app": app})
    return app
