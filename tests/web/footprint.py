"""Prints what the extension changes in an app and in its libraries. This needs a new process."""

import sys
from typing import Any

import flask
import psycopg
from blinker import Signal
from flask.sessions import SessionInterface
from sqlalchemy import create_engine
from sqlalchemy.orm import Session


class ServerSideSessions(SessionInterface):
    def open_session(self, app: flask.Flask, request: flask.Request) -> None:
        return None


def freeze(value: Any) -> object:
    """Return a copy that can be compared. Empty entries are left out, because a look-up in a defaultdict adds them."""
    if isinstance(value, dict):
        return {key: frozen for key, item in value.items() if (frozen := freeze(item))}
    return [freeze(item) for item in value] if isinstance(value, list) else (type(value), repr(value))


def describe(app: flask.Flask) -> dict[str, object]:
    parts = {name: value for name, value in vars(app).items() if not name.startswith("_")}
    for name, value in parts.items():
        if name.endswith(("_funcs", "processors")) and isinstance(value, dict):
            parts[name] = {scope: hooks for scope, hooks in value.items() if scope != "hsmx_cluster"}
    parts["cli"] = app.cli.commands
    parts |= {name.partition(".")[0]: True for name in (*app.extensions, *app.cli.commands, *app.view_functions)}
    parts |= {kind.__name__: handler for kind, handler in app.error_handler_spec[None][None].items()}
    parts |= {f"jinja {name}": value for name, value in vars(app.jinja_env).items() if name != "cache"}
    parts |= {name: len(each.receivers) for name, each in vars(flask.signals).items() if isinstance(each, Signal)}
    parts |= {str(kind): dict(vars(kind)) for kind in (psycopg.Cursor, psycopg.Connection, flask.Flask, flask.Request)}
    parts["sys.meta_path"] = [type(each) for each in sys.meta_path if "flask_hsmx_cluster" in type(each).__module__]
    engine = create_engine("sqlite://")
    for events in (engine.dispatch, engine.dialect.dispatch, Session().dispatch):
        parts |= {name: len(getattr(events, name)) for name in events._event_names}
    return {name: freeze(value) for name, value in parts.items()}


def main(state_dir: str) -> None:
    app = flask.Flask("firmware")
    app.config.update(TESTING=True, HSMX_CLUSTER_STATE_DIR=state_dir)
    app.session_interface = ServerSideSessions()
    assert app.jinja_env
    before = describe(app)

    from flask_hsmx_cluster import HSMXCluster

    HSMXCluster(app, create_engine("sqlite://"), allow_unprotected=True, firmware_version="6.0")
    for path in ("/", "/static/missing", "/network/cluster/api/status"):
        app.test_client().get(path)
    after = describe(app)
    print(*(name for name in before | after if before.get(name) != after.get(name)), sep="\n")


if __name__ == "__main__":
    main(sys.argv[1])
