"""Loads the host's app for a command. Commands that only need the agent get a substitute if it fails or hangs."""

import os
import sys
import threading
from argparse import ArgumentParser
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from traceback import FrameSummary, extract_tb
from typing import NoReturn

import click
from click.core import ParameterSource
from flask import Flask, current_app
from flask.cli import NoAppException, ScriptInfo
from sqlalchemy import Engine, event
from sqlalchemy.engine import ExceptionContext

from .. import extension
from ..config import ConfigVars
from ..core import garbage_collection
from ..core.agent_config import AgentConfig
from ..core.cli import stdout
from ..core.cli.app_use import APP_HANGS, find_app_use
from ..core.cli.base import AS_APP_KEY, COMMANDS
from ..core.database_address import parse_database_url
from ..core.health.status import Status
from ..core.i18n.sentence import replace_unprintable
from ..core.linux.interpreter import module_command
from ..core.redaction import find_secrets, redact
from ..core.values import Json, read, write
from ..core.web.state import DEVELOPMENT_KEY, EXTENSION_KEY
from ..entry_point import NAME
from ..errors import ClusterError, ConfigError, Finding
from ..host import scheduled_jobs
from ..startup.config import LAST_GOOD, AppConfig, read_saved_config
from ..startup.loader import APP_TIMEOUT_S, REFUSED_WRITE_REMEDY, Failure
from ..web.read_only import MESSAGE_PREFIX, is_refused_write
from . import environment_file, unit, web_app
from .agent_paths import find_control_socket, find_state_dir
from .app_process import AppProcess, ChildExit
from .app_proxy import Answers, make_proxy_app
from .footprint import Footprint, find_package
from .web_app import WebApp

#: How long a command that is marked with ``waits_for_app`` waits, in seconds. Web servers give up on an app sooner.
SLOW_APP_TIMEOUT_S = 90.0
TOO_SLOW = Failure(f"it takes more than {APP_TIMEOUT_S:.0f} s")
MAX_CAUSE_LENGTH = 300
#: The key in ``app.extensions`` under which a substitute app stores the real app's failure.
_FAILURE_KEY = "hsmx_cluster.load_failure"
#: The key in ``ScriptInfo.data`` for the circumstances in which the app was loaded.
WEB_APP_KEY = "hsmx_cluster.web_app"
#: Their frames lead to the host's code in a traceback.
_LOADERS = ("flask", "click", "flask_hsmx_cluster")
_GUARD_REMEDY = f"The app writes shared data as it starts, and this gateway is not active. {REFUSED_WRITE_REMEDY}"
_LOGIN_REMEDY = (
    "The app uses its database as it starts, so it must be loaded as its own user. Start its web server, or run: "
    "flask cluster agent install --web-unit NAME. Or let other users log in as its role, with pg_ident.conf."
)
_OPTIONS = (
    "in the app's directory, with `flask --app MODULE`. Pass the variables that its web server gives it with "
    "--environment-file FILE, and that server's unit, if it is not found, with --web-unit NAME."
)
_REMEDY = f"Mend the app. If it works under its web server, run `flask cluster setup` or `agent install` {_OPTIONS}"


class AppNotLoaded(ConfigError):
    """The host's code failed while the app was loaded."""

    def __init__(self, failure: Failure) -> None:
        remedy = _LOGIN_REMEDY if "Peer authentication failed" in failure.cause else _REMEDY
        message = f"The app cannot be loaded: {failure.cause}."
        super().__init__(message, _GUARD_REMEDY if failure.refused_write else remedy)
        self.failure = failure


def load(load_app: Callable[[], Flask]) -> Flask:
    """Load the host's app.

    :raises AppNotLoaded: names the failing line of the host's code.
    """
    refusals: list[str] = []

    def note_refusal(context: ExceptionContext) -> None:
        if is_refused_write(context.original_exception):
            refusals[:] = [_redacted_first_line(str(context.original_exception))]

    event.listen(Engine, "handle_error", note_refusal)
    try:
        return load_app()
    except ClusterError:
        raise
    except (Exception, SystemExit) as error:
        failure = describe_failure(error)
        if refusals and not failure.refused_write:  # the app has caught the refusal, and has failed later
            failure = Failure(f"{refusals[0]}; then {failure.cause}", refused_write=True)
        if _has_user_friendly_message(error) and not failure.refused_write:
            raise
        raise AppNotLoaded(failure) from error
    finally:
        event.remove(Engine, "handle_error", note_refusal)


def _has_user_friendly_message(error: BaseException) -> bool:
    if isinstance(error, click.ClickException):
        return "Traceback" not in error.message
    return isinstance(error, ClusterError)


def describe_failure(error: BaseException) -> Failure:
    """Describe why the app failed to load, in one line without secrets, for pages and e-mails."""
    if isinstance(error, AppNotLoaded):
        return error.failure
    refusal = next(filter(is_refused_write, _walk_exception_causes(error)), None)
    if refusal is None and _has_user_friendly_message(error):
        return Failure(_redacted_first_line(f"{getattr(error, 'message', '')} {getattr(error, 'remedy', '')}"))
    if isinstance(error, click.ClickException):
        error = error.__context__ or error
    frames = [frame for each in (error, refusal) if each for frame in extract_tb(each.__traceback__)]
    if isinstance(error, SyntaxError) and error.filename:
        frames.append(FrameSummary(error.filename, error.lineno, ""))
    place = "".join(f" ({frame.filename}, line {frame.lineno})" for frame in _select_hosts_frames(frames)[-1:])
    error = refusal or error
    # SQLAlchemy's own message would quote row values.
    detail = _redacted_first_line(str(getattr(error, "orig", None) or error))
    return Failure(f"{type(error).__name__}: {detail}{place}", refusal is not None or MESSAGE_PREFIX in detail)


def _select_hosts_frames(frames: Sequence[FrameSummary]) -> list[FrameSummary]:
    """Return the frames in the host's own files. An installed app is the first package that the loaders call."""
    owners = [(frame, find_package(Path(frame.filename))) for frame in frames if os.path.exists(frame.filename)]
    owners = [(frame, package) for frame, package in owners if package not in (*_LOADERS, "python")]
    return [frame for frame, package in owners if package in ("", owners[0][1])]


def _walk_exception_causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error, the errors that led to it, and those that it wraps."""
    found = [error]
    for each in found:
        yield each
        wrapped = each.exceptions if isinstance(each, BaseExceptionGroup) else each.args
        causes = (each.__cause__, each.__context__, *wrapped)
        found.extend(cause for cause in causes if isinstance(cause, BaseException) and cause not in found)


def _redacted_first_line(text: str) -> str:
    line = redact(text.strip().partition("\n")[0], find_secrets(dict(os.environ)))
    return replace_unprintable(line)[:MAX_CAUSE_LENGTH].rstrip(".")


def is_own_command(args: Sequence[str]) -> bool:
    """Return False for a command that the host has added to ``flask cluster``."""
    return bool(args) and (args[0] in COMMANDS or (list(args) == ["--help"] and is_program(args)))


def is_program(args: Sequence[str]) -> bool:
    """Return whether this process was started for the command. A test may run one within itself."""
    last = list(args) or [NAME]
    return sys.argv[-len(last) :] == last


def try_load_app(context: click.Context, args: Sequence[str]) -> Flask | None:
    """Return the host's app, or None if it cannot be loaded.

    Without the app, a command runs in a substitute app or fails with the load error.
    """
    info = context.ensure_object(ScriptInfo)
    state_dir = find_state_dir()
    has_agent = any(os.path.exists(state_dir / name) for name in (LAST_GOOD, "agent.sock"))
    use = find_app_use(args)  # This imports the command, before the app's directory could hide a module from it.
    optional = has_agent and not use.needed
    try:
        is_own = is_own_command(args)
        web = _choose_circumstances(context, args) if is_own else _choose_for_unknown_command(context, args)
        info.data[WEB_APP_KEY] = web
        prints_usage = not is_own or list(args) == ["--help"]
        if prints_usage and web.uid and os.getuid() == 0:  # it needs the host's commands, and no rights
            scheduled_jobs.skip_in_background()
            web.enter_for_good()
            return _import_app(info, web)
        child = _fork(context, web, args) if web.uid and os.getuid() == 0 else None  # before the timer's thread starts
        if not child and _prints_result(args):
            stdout.reserve()
        with _limit_load_time(args) if optional else nullcontext():
            return _load_in_child(info, web, child, args) if child else _load_as_web_server(info, web)
    except ChildExit:
        raise
    except (Exception, SystemExit) as error:
        shown = _ask_for_app(error) if _installs(args) else error

        # Remember the error, so that commands that need the app fail without running the host's code again.
        def fail(cause: BaseException = shown) -> NoReturn:
            raise cause

        info.load_app = fail  # type: ignore[method-assign]
        if optional:
            with suppress(ConfigError):  # Ignore this error, because the app's own load error is more informative.
                context.with_resource(make_substitute_app(describe_failure(error)).app_context())
        return None


def _prints_result(args: Sequence[str]) -> bool:
    """Return whether this process prints the result of one of our commands, and neither help nor a daemon's log."""
    if not (is_own_command(args) and is_program(args)) or "--help" in args or list(args) == ["agent"]:
        return False
    command: click.Command | None = COMMANDS[args[0]]
    for name in args[1:]:
        if isinstance(command, click.Group) and not command.invoke_without_command:
            command = command.commands.get(name)  # None if the host adds it
    is_daemon = args[0] in ("watch", "hooks") and "--once" not in args
    return command is not None and not command.no_args_is_help and not is_daemon


def _installs(args: Sequence[str]) -> bool:
    return list(args[:1]) == ["setup"] or list(args[:2]) == ["agent", "install"]


def _ask_for_app(error: BaseException) -> BaseException:
    """Replace Flask's advice for an app that it cannot find, which lacks the directory and the variables."""
    if not (isinstance(error, NoAppException) and _has_user_friendly_message(error)):
        return error
    cause = error.message.partition(". ")[0].rstrip(".")
    return ConfigError(f"The app's module is not known: {cause}. Nothing was changed.", f"Run this command {_OPTIONS}")


def _choose_for_unknown_command(context: click.Context, args: Sequence[str]) -> WebApp:
    """Return the caller's circumstances for what may be the host's command, and the web server's for a mistake."""
    if os.getuid() == 0 and is_program(args):
        with suppress(ClusterError):
            if (web := _choose_circumstances(context, args)).uid:
                with closing(_fork(context, web, args)) as child:
                    has_loaded = child.ask(Answers.load) is None
                    if has_loaded and not child.ask(Answers.has_command, args):
                        return web
    return WebApp(app=context.ensure_object(ScriptInfo).app_import_path or "")


def _choose_circumstances(context: click.Context, args: Sequence[str]) -> WebApp:
    """Return the user, directory and variables with which a command loads the app."""
    given = context.ensure_object(ScriptInfo).app_import_path or ""
    if args in (["agent"], ["hooks"]):
        return WebApp(app=given)  # a process that the agent's unit has set up
    parser = ArgumentParser(add_help=False, allow_abbrev=False)  # Click parses these only after the app has loaded
    parser.add_argument("--web-unit", nargs="?")
    parser.add_argument("--environment-file", nargs="?", action="append", default=[])
    installs = _installs(args)
    options, _others = parser.parse_known_args(args if installs else [])
    new_files = [os.path.realpath(file) for file in options.environment_file if file]
    files = [] if new_files else unit.list_environment_files()
    is_typed = context.find_root().get_parameter_source("app") is ParameterSource.COMMANDLINE
    named = given if is_typed or not is_own_command(args) else ""
    has_run = unit.INSTALLED.exists() and os.path.exists(find_state_dir() / "agent.lock")
    is_settled = has_run and not ("setup" in args[:1] and unit.is_provisional())
    web = WebApp(files=tuple(files), loaded_by_agent=is_settled and not unit.APP_SERVICE.exists())
    try:
        if unit.SYSTEMD.is_dir() and (options.web_unit or not web.loaded_by_agent):
            installed = None if installs else web_app.read_installed()
            if installed and web_app.may_serve(installed, named):
                web = installed
            elif os.geteuid() == 0:
                web = _find_web_app(args, named, options.web_unit or "", files)
        units_own = set(map(os.path.realpath, environment_file.list_paths(web.files))) if web.service else set()
        web = web.with_files([environment_file.choose_for_unit(file, file in units_own) for file in new_files])
        web.read_environment()
    except ConfigError:
        if os.geteuid() == 0:
            raise
        web = WebApp()  # the variables are for root's eyes only
    if web.uid is None or os.geteuid() not in (0, web.uid):
        return replace(web if web.uid is None else WebApp(), app=given)
    # FLASK_APP may come from a developer's .flaskenv, so it counts less than what the server serves.
    return replace(web, app=web_app.find_app_path(named) if named else web.app or web_app.find_app_path(given))


def _find_web_app(args: Sequence[str], named: str, service: str, files: Sequence[str]) -> WebApp:
    """Return the app's web server. If several units could be meant, advise what this command accepts."""
    try:
        return web_app.find(named, service, files)
    except web_app.SeveralUnits as error:
        apps = {web.served for web in error.units}
        is_one_app = len({(web.served, web.directory) for web in error.units}) == 1 and all(apps)
        if _installs(args):
            command = "setup" if "setup" in args[:1] else "agent install"
            remedy = f"Name the one that serves the app: flask cluster {command} --web-unit NAME"
        elif "coverage" in args[:1]:
            if named or is_one_app:  # It only reads the models, so any will do. One that names another app comes last.
                return web_app.find(named, min(error.units, key=lambda web: bool(web.app)).service, files)
            remedy = "Name the app: flask --app MODULE cluster coverage"
        elif named or len(apps) == 1:  # their databases may differ
            remedy = "Run this command as the app's user, with its variables."
        else:
            raise
        raise ConfigError(error.message, remedy) from None


def _load_as_web_server(info: ScriptInfo, web: WebApp) -> Flask:
    if web.uid is None and not web.files:
        app = info.load_app()
        info.data[WEB_APP_KEY] = replace(web, footprint=Footprint.take(app))
        return app
    info.data[AS_APP_KEY] = web.entered
    with web.entered():
        app = _import_app(info, web)
        info.data[WEB_APP_KEY] = replace(web, footprint=Footprint.take(app))
    if state := app.extensions.get(EXTENSION_KEY):  # the host's function for its version runs in there
        app.extensions[EXTENSION_KEY] = replace(state, agent_config=web.entered()(state.agent_config))
    return app


def _import_app(info: ScriptInfo, web: WebApp) -> Flask:
    """Load the app in a process that has its variables. They also tell which secrets an error must not show."""
    paths = map(os.path.abspath, filter(None, os.environ.get("PYTHONPATH", "").split(":")))
    sys.path[:0] = [path for path in paths if path not in sys.path]
    info.app_import_path = web.app or os.environ.get("FLASK_APP")
    return load(info.load_app)


def _fork(context: click.Context, web: WebApp, args: Sequence[str]) -> AppProcess:
    is_watch = "watch" in args[:1]

    def load_as_user() -> Json | None:
        scheduled_jobs.skip_in_background(logs=is_watch)
        try:
            web.enter_for_good()
            app = end_simulation(_import_app(context.ensure_object(ScriptInfo), web))
            scheduled_jobs.resign_if_skipping()
            scheduled_jobs.report_won_locks(app)
            context.with_resource(app.app_context())
        except (AppNotLoaded, click.ClickException, OSError) as error:
            return {"failure": write(describe_failure(error)), "is_missing": isinstance(error, NoAppException)}
        return None

    child = AppProcess(Answers(load_as_user), prints=is_watch, is_program=is_program(args))
    context.call_on_close(child.close)
    return child


def _load_in_child(info: ScriptInfo, web: WebApp, child: AppProcess, args: Sequence[str]) -> Flask:
    if failed := child.ask(Answers.load):
        failure = read(Failure, failed["failure"])
        raise NoAppException(f"{failure.cause}.") if failed.get("is_missing") else AppNotLoaded(failure)
    # On a gateway the app has the extension, and must not get back into this process by denying that.
    if (
        not unit.INSTALLED.exists()
        and child.ask(Answers.has_only_hosts_commands)
        and child.ask(Answers.has_command, args)
    ):
        child.close()
        return _load_as_web_server(info, web)
    if is_program(args):
        garbage_collection.collect_rarely()  # the app stays in the child
    info.data[WEB_APP_KEY] = replace(web, footprint=read(Footprint, child.ask(Answers.footprint)))
    info.data[AS_APP_KEY] = web.entered
    app = make_proxy_app(child)
    info.load_app = lambda: app  # type: ignore[method-assign]
    return app


def end_simulation(app: Flask) -> Flask:
    if pair := app.extensions.get(DEVELOPMENT_KEY):
        pair.close()
        click.echo("The simulated pair has ended, because this command works on the machine itself.", err=True)
    return app


def get_web_app() -> WebApp:
    """Return the circumstances in which this command has loaded the app, or else those of the agent's service."""
    info = click.get_current_context().ensure_object(ScriptInfo)
    return info.data.get(WEB_APP_KEY) or web_app.read_installed() or WebApp(app=info.app_import_path or "")


@contextmanager
def _limit_load_time(args: Sequence[str]) -> Iterator[None]:
    """Replace this process with ``hsmx-cluster`` if loading the app takes too long.

    An exception would not do, because it cannot interrupt a blocked database driver.
    """
    command = [*module_command("flask_hsmx_cluster.cli"), *args]
    environment, directory, uids = {**os.environ, APP_HANGS: "yes"}, os.getcwd(), os.getresuid()

    def give_up() -> None:
        os.setresuid(*uids)
        os.chdir(directory)
        stdout.release()
        os.execve(sys.executable, command, environment)

    timer = threading.Timer(SLOW_APP_TIMEOUT_S if find_app_use(args).is_awaited else APP_TIMEOUT_S, give_up)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def make_substitute_app(failure: Failure | None) -> Flask:
    """Return an app that has nothing but the extension, set up from the last good configuration."""
    state_dir = find_state_dir()
    saved = read_saved_config(state_dir, to_run=False)
    if saved is not None and os.geteuid() == 0 and _is_agents_socket(saved.agent.database_url, state_dir):
        saved = replace(saved, agent=replace(saved.agent, database_url=None))
    app = Flask(__name__)
    app.config.update(
        {
            ConfigVars.STATE_DIR: state_dir,
            ConfigVars.CONTROL_SOCKET: find_control_socket(state_dir, saved),
            ConfigVars.FIRMWARE_VERSION: saved.agent.firmware_version if saved else "unknown",
            ConfigVars.URL_PREFIX: "",
        }
    )
    if saved is not None:
        app.config[ConfigVars.DATABASE_URL] = saved.agent.database_url
        app.config[ConfigVars.NODE_NAME] = saved.agent.node_name
        # The support file searches the configuration for secrets to redact.
        app.config.update({f"ENVIRONMENT_{name}": value for name, value in saved.variables.items()})
    extension.HSMXCluster(app, permission=lambda _action: False, register_blueprint=False)
    app.extensions[EXTENSION_KEY] = replace(
        app.extensions[EXTENSION_KEY], agent_config=partial(_require_saved_config, saved)
    )
    app.extensions[_FAILURE_KEY] = failure
    if failure is not None:
        click.echo(f"The app cannot be loaded: {failure.cause}. Going on with the agent in {state_dir}.", err=True)
    return app


def _is_agents_socket(url: str | None, state_dir: Path) -> bool:
    """Return whether a saved address leads to a server of the agent's own making.

    Of that address, root's commands use only the socket and the database's name.
    """
    with suppress(ValueError, OSError):
        address = parse_database_url(url or "")
        agent = state_dir.stat().st_uid
        paths = (Path(address.host), Path(address.host, f".s.PGSQL.{address.port}"))
        return "," in address.host or (agent != 0 and any(path.lstat().st_uid == agent for path in paths))
    return False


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
