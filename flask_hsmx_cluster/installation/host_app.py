"""Loads the host's app for a command. Commands that only need the agent get a substitute if it fails or hangs."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from traceback import extract_tb
from typing import NoReturn

import click
from flask import Flask, current_app
from flask.cli import ScriptInfo

from .. import extension
from ..config import DEFAULT_STATE_DIR, ConfigVars
from ..core.agent_config import AgentConfig
from ..core.health.status import Status
from ..core.i18n.sentence import replace_unprintable
from ..core.linux.interpreter import module_command
from ..core.redaction import find_secrets, redact
from ..core.web.state import EXTENSION_KEY
from ..errors import ClusterError, ConfigError, Finding
from ..startup.config import LAST_GOOD, AppConfig, read_saved_config
from ..startup.loader import APP_TIMEOUT_S, Failure
from ..web.read_only import is_refused_write
from . import unit

#: The commands that work without the app, each with its subcommands.
WITHOUT_APP = (
    *("status", "check", "support", "events", "history", "incident", "graphs", "services", "promise", "preflight"),
    *("create", "pairing-code", "join", "leave", "replace", "failover", "take-over", "maintenance", "settings"),
    *("verify", "migrate", "agent restart", "agent repair", "agent uninstall"),
    *("database prepare", "database unprepare", "database status", "database quarantine"),
)
#: This variable is set when ``flask cluster`` re-executes as ``hsmx-cluster`` because the app hangs.
APP_HANGS = "HSMX_APP_HANGS"
TOO_SLOW = Failure(f"it takes more than {APP_TIMEOUT_S:.0f} s")
MAX_CAUSE_LENGTH = 300
#: The key in ``app.extensions`` under which a substitute app stores the real app's failure.
_FAILURE_KEY = "hsmx_cluster.load_failure"
_PACKAGE = Path(__file__).parents[1]
_GUARD_REMEDY = (
    "The app writes shared data as it starts, and this gateway is not active. Put that write under "
    "`if flask_hsmx_cluster.may_write(db.session):`."
)
_LOGIN_REMEDY = (
    "The app uses its database as it starts, so root and the agent's user must be able to log in as the app's role. "
    "Map them to it in pg_ident.conf, as in step 5 of the installation, or put a password into the database's URL."
)
_REMEDY = (
    "`flask routes` shows more. The agent's unit has the variables that the app needs from: "
    "flask cluster agent install --environment-file FILE"
)


class AppNotLoaded(ConfigError):
    """The host's code failed while the app was loaded."""

    def __init__(self, failure: Failure) -> None:
        remedy = _LOGIN_REMEDY if "Peer authentication failed" in failure.cause else _REMEDY
        message = f"The app cannot be loaded: {failure.cause}."
        super().__init__(message, _GUARD_REMEDY if failure.refused_write else remedy)
        self.failure = failure


def find_state_dir() -> Path:
    """Return the state directory without asking the app: from the environment, from the unit, or the default."""
    if configured := os.environ.get(ConfigVars.STATE_DIR):
        return Path(configured)
    with suppress(OSError):
        return Path(unit.read_state_dir(unit.INSTALLED.read_text(errors="replace")) or DEFAULT_STATE_DIR)
    return Path(DEFAULT_STATE_DIR)


def load(load_app: Callable[[], Flask]) -> Flask:
    """Load the host's app.

    :raises AppNotLoaded: names the failing line of the host's code.
    """
    try:
        return load_app()
    except (Exception, SystemExit) as error:
        if _has_user_friendly_message(error):
            raise
        raise AppNotLoaded(describe_failure(error)) from error


def _has_user_friendly_message(error: BaseException) -> bool:
    if isinstance(error, click.ClickException):
        return "Traceback" not in error.message
    return isinstance(error, ClusterError)


def describe_failure(error: BaseException) -> Failure:
    """Describe why the app failed to load, in one line without secrets, for pages and e-mails."""
    if isinstance(error, AppNotLoaded):
        return error.failure
    if _has_user_friendly_message(error):
        return Failure(_redacted_first_line(f"{getattr(error, 'message', '')} {getattr(error, 'remedy', '')}"))
    if isinstance(error, click.ClickException):
        error = error.__context__ or error
    refusal = next(filter(is_refused_write, _walk_exception_causes(error)), None)
    error = refusal or error
    frames = [
        frame
        for frame in extract_tb(error.__traceback__)
        if (path := Path(frame.filename)).exists()
        and "site-packages" not in path.parts
        and _PACKAGE not in path.parents
    ]
    place = f" ({frames[-1].filename}, line {frames[-1].lineno})" if frames else ""
    # SQLAlchemy's own message would quote row values.
    detail = _redacted_first_line(str(getattr(error, "orig", None) or error))
    return Failure(f"{type(error).__name__}: {detail}{place}", refusal is not None)


def _walk_exception_causes(error: BaseException | None) -> Iterator[BaseException]:
    for _depth in range(10):
        if error is None:
            return
        yield error
        error = error.__cause__ or error.__context__


def _redacted_first_line(text: str) -> str:
    line = redact(text.strip().partition("\n")[0], find_secrets(dict(os.environ)))
    return replace_unprintable(line)[:MAX_CAUSE_LENGTH].rstrip(".")


def command_needs_app(args: Sequence[str]) -> bool:
    """Return whether the command with these arguments cannot work without the app."""
    return " ".join(args[:1]) not in WITHOUT_APP and " ".join(args[:2]) not in WITHOUT_APP


def try_load_app(context: click.Context, args: Sequence[str]) -> Flask | None:
    """Return the host's app, or None if it cannot be loaded.

    Without the app, a command runs in a substitute app or fails with the load error.
    """
    info = context.ensure_object(ScriptInfo)
    state_dir = find_state_dir()
    has_agent = any(os.path.exists(state_dir / name) for name in (LAST_GOOD, "agent.sock"))
    optional = has_agent and not command_needs_app(args)
    try:
        with _limit_load_time(args) if optional else nullcontext():
            return info.load_app()
    except (Exception, SystemExit) as error:
        # Remember the error, so that commands that need the app fail without running the host's code again.
        def fail(cause: BaseException = error) -> NoReturn:
            raise cause

        info.load_app = fail  # type: ignore[method-assign]
        if optional:
            with suppress(ConfigError):  # Ignore this error, because the app's own load error is more informative.
                context.with_resource(make_substitute_app(describe_failure(error)).app_context())
        return None


@contextmanager
def _limit_load_time(args: Sequence[str]) -> Iterator[None]:
    """Replace this process with ``hsmx-cluster`` if loading the app takes too long.

    An exception would not do, because it cannot interrupt a blocked database driver.
    """
    command = [*module_command("flask_hsmx_cluster.cli"), *args]
    timer = threading.Timer(APP_TIMEOUT_S, os.execve, (sys.executable, command, {**os.environ, APP_HANGS: "yes"}))
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def make_substitute_app(failure: Failure | None) -> Flask:
    """Return an app that has nothing but the extension, set up from the last good configuration."""
    state_dir = find_state_dir()
    saved = read_saved_config(state_dir, to_run=False)
    app = Flask(__name__)
    app.config[ConfigVars.STATE_DIR] = state_dir
    app.config[ConfigVars.CONTROL_SOCKET] = os.environ.get(ConfigVars.CONTROL_SOCKET)
    app.config[ConfigVars.FIRMWARE_VERSION] = "unknown"
    if saved is not None:
        app.config[ConfigVars.CONTROL_SOCKET] = saved.agent.control_socket
        app.config[ConfigVars.FIRMWARE_VERSION] = saved.agent.firmware_version
        app.config[ConfigVars.DATABASE_URL] = saved.agent.database_url
        app.config[ConfigVars.NODE_NAME] = saved.agent.node_name
    extension.HSMXCluster(app, permission=lambda _action: False, register_blueprint=False)
    if saved is not None:  # the support file searches this configuration for secrets to redact
        app.config.update({f"ENVIRONMENT_{name}": value for name, value in saved.variables.items()})
    app.extensions[EXTENSION_KEY] = replace(
        app.extensions[EXTENSION_KEY], agent_config=partial(_require_saved_config, saved)
    )
    app.extensions[_FAILURE_KEY] = failure
    if failure is not None:
        click.echo(f"The app cannot be loaded: {failure.cause}. Going on with the agent in {state_dir}.", err=True)
    return app


def _require_saved_config(saved: AppConfig | None) -> AgentConfig:
    """Return the agent's last good configuration, for use when the app cannot be loaded."""
    if saved is None:
        raise ConfigError(
            f"This command needs the app or {find_state_dir() / LAST_GOOD}, which is missing or cannot be read.",
            f"Run it as root. The agent writes the file when it starts. Set {ConfigVars.STATE_DIR} if it is elsewhere.",
        )
    return saved.agent


def list_load_failures(status: Status | None) -> list[Finding]:
    """Return the reasons why the agent cannot load the app, or else the reasons why this command cannot.

    :param status: the agent's status, or None if the agent does not answer.
    """
    alarms = [alarm for alarm in status["alarms"] if alarm["key"].startswith("app_")] if status else []
    if alarms:
        return [Finding(alarm["key"], alarm["text"], alarm["remedy"]) for alarm in alarms]
    failure: Failure | None = current_app.extensions.get(_FAILURE_KEY)
    if failure is None:
        return []
    error = AppNotLoaded(failure)
    key = "app_writes_at_start" if failure.refused_write else "app_not_loaded"
    return [Finding(key, error.message, error.remedy, blocking=failure != TOO_SLOW)]
