"""``flask cluster agent`` and ``flask cluster hooks``: the commands that run long-lived processes."""

import os
import signal
import socket
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import NoReturn

import click
from flask import Flask
from flask.cli import ScriptInfo, pass_script_info

from .. import extension
from ..core.cli.app_use import needs_app
from ..core.cli.base import (
    Command,
    declare,
)
from ..core.linux import file_io
from ..core.linux.interpreter import module_command
from ..errors import ConfigError
from ..hooks import HookRunner, leave_threads_behind
from ..host import scheduled_jobs
from ..installation import host_app
from ..installation.agent_paths import find_state_dir
from ..services.config import RUNNER_FD
from ..startup import app_service
from ..startup.config import LAST_GOOD, AppConfig, consume_config_from_previous_agent, read_saved_config
from ..startup.loader import (
    APP_TIMEOUT_S,
    LAUNCH_FD,
    REPORT_FD,
    Failure,
    Launch,
    Loader,
    LoadReport,
)
from ..upgrade.examiner import add_findings

#: The environment variable that holds the file descriptor from which the agent reads its configuration.
CONFIG_FD = "HSMX_CLUSTER_CONFIG_FD"
#: By default glibc keeps an arena per thread and retains freed memory, which costs the agent 1 MB.
MALLOC_SETTINGS = {"MALLOC_ARENA_MAX": "1", "MALLOC_TOP_PAD_": "0", "MALLOC_TRIM_THRESHOLD_": "65536"}
#: Key of ``ScriptInfo.data`` for the environment as it was before the app was loaded.
_ENVIRONMENT = "hsmx_cluster.environment"


def build_hook_runner_command() -> tuple[str, ...]:
    """Return the hook runner's command: this process's command line with ``hooks`` in place of ``agent``."""
    *before, last = sys.orig_argv
    return (*before, "hooks") if last in ("agent", "load-app") else ()


def make_state_dir(state_dir: Path) -> None:
    """Make the state directory.

    :raises ConfigError: the present user may not write there, for example since the agent was once started by root.
    """
    try:
        file_io.make_directory(state_dir, 0o750)
        os.close(os.open(state_dir / "agent.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    except OSError as error:
        raise ConfigError(
            f"The agent cannot write {error.filename}: {error.strerror}.",
            f"The agent's user must own that directory: chown -R USER {state_dir}",
        ) from None


def prepare_process(info: ScriptInfo, args: Sequence[str]) -> bool:
    """Save the environment before the app changes it. Return whether the command decides itself when the app loads."""
    info.data[_ENVIRONMENT] = dict(os.environ)
    if args == ["agent"] and (REPORT_FD in os.environ or os.path.exists(find_state_dir() / LAST_GOOD)):
        return True
    return args == ["load-app"] or (args in (["agent"], ["hooks"]) and app_service.is_configured())


def run_agent(context: click.Context) -> NoReturn:
    """Replace this process by the agent, so that the firmware's web app is not in the agent's memory.

    If there is a last good configuration, a child process loads the app, and the agent does not wait long for it.
    """
    info = context.ensure_object(ScriptInfo)
    environment = info.data.get(_ENVIRONMENT) or dict(os.environ)
    if descriptor := os.environ.pop(REPORT_FD, ""):
        add_findings(_load_app_and_build_report(info, environment), info).send(int(descriptor))
    state_dir = find_state_dir()
    config = consume_config_from_previous_agent(state_dir)
    failure = loader = None
    if config is None and (config := read_saved_config(state_dir)):
        _reset_signals()
        loader = Loader.fork(partial(_load_app_and_build_report, info, environment))
        if report := loader.wait(APP_TIMEOUT_S):
            config = report.config or config
            failure = report.failure
            loader = None
    config = config or _load_config(info, environment)
    command = (sys.executable, *sys.orig_argv[1:])
    _exec_agent(config, Launch(command, environment, config.variables, failure, loader, config.seats))


def _load_config(info: ScriptInfo, environment: dict[str, str]) -> AppConfig:
    if app_service.is_configured():
        report = app_service.fetch_report()
        if report.config is None:
            raise host_app.AppNotLoaded(report.failure or Failure("its service gave no reason"))
        return report.config
    with info.load_app().app_context():
        config = extension.agent_config(build_hook_runner_command())
    variables = {name: value for name, value in os.environ.items() if environment.get(name) != value}
    return AppConfig(config, variables, scheduled_jobs.list_won_locks())


def _load_app_and_build_report(info: ScriptInfo, environment: dict[str, str]) -> LoadReport:
    try:
        return LoadReport(_load_config(info, environment))
    except Exception as error:
        return LoadReport(failure=host_app.describe_failure(error))


def _exec_agent(config: AppConfig, launch: Launch) -> NoReturn:
    make_state_dir(Path(config.agent.state_dir))
    descriptors = {
        CONFIG_FD: _write_memory_file(config.agent.to_json()),
        LAUNCH_FD: _write_memory_file(launch.to_json()),
    }
    _reset_signals()
    os.environ.pop("FLASK_RUN_FROM_CLI", None)  # a service that the agent starts may be the app's scheduler
    command = module_command("flask_hsmx_cluster.agent")
    os.execve(command[0], command, {**MALLOC_SETTINGS, **os.environ, **config.variables, **descriptors})


def _write_memory_file(text: str) -> str:
    """Write to an in-memory file and return its descriptor.

    Unlike arguments or the environment, such a file does not expose passwords.
    """
    descriptor = file_io.create_memory_file("hsmx-cluster-config", inherited=True)
    with os.fdopen(descriptor, "w", closefd=False) as file:
        file.write(text)
    os.lseek(descriptor, 0, os.SEEK_SET)
    return str(descriptor)


def _reset_signals() -> None:
    """Reset ignored and blocked signals. They survive exec, and the agent would miss SIGTERM and SIGCHLD."""
    for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:  # Python itself ignores these signals
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


@needs_app("to call its hooks")
@declare
@click.command("hooks", cls=Command, hidden=True)
@pass_script_info
def _hooks(info: ScriptInfo) -> None:
    """Call this app's hooks on the agent's request."""
    descriptor = os.environ.pop(RUNNER_FD, "")
    if not descriptor.isdigit():
        sys.exit("This process is started by the agent.")
    if app_service.is_configured():
        app_service.delegate_hooks(int(descriptor))
    _serve_hooks(info.load_app(), int(descriptor))


@needs_app("to read its configuration")
@declare
@click.command("load-app", cls=Command, hidden=True)
@pass_script_info
def _load_app(info: ScriptInfo) -> None:
    """Load this app for the agent, as the web server's user."""
    task, descriptor = app_service.accept()
    if task == app_service.REPORT:
        _load_app_and_build_report(info, dict(os.environ)).send(descriptor)
    _serve_hooks(info.load_app(), descriptor)


def _serve_hooks(app: Flask, descriptor: int) -> None:
    leave_threads_behind()
    with app.app_context(), socket.socket(fileno=descriptor) as connection:
        HookRunner(app, extension.state().hooks, connection).serve()
