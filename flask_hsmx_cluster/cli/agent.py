"""``flask cluster agent`` and ``flask cluster hooks``: the commands that run long-lived processes."""

from __future__ import annotations

import os
import signal
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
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
    HelpSection,
    Output,
    echo,
    group,
    may_prompt,
    send,
    subcommand,
)
from ..core.decision.model import MAX_RESTART_S
from ..core.health.status import Status
from ..core.health.text import describe_role
from ..core.i18n.formats import format_milliseconds
from ..core.i18n.translate import gettext as _
from ..core.linux import file_io
from ..core.linux.interpreter import module_command
from ..core.node.api import GetStatus, RepairResult, RepairStore, RestartAgent
from ..core.rpc.request import get_arguments
from ..errors import AgentUnavailable, ConfigError
from ..hooks import HookRunner, leave_threads_behind
from ..host import scheduled_jobs
from ..installation import host_app
from ..services.config import RUNNER_FD
from ..settings.cli_options import DurationType
from ..startup import app_service
from ..startup.config import LAST_GOOD, AppConfig, consume_config_from_previous_agent, read_saved_config
from ..startup.loader import (
    APP_TIMEOUT_S,
    LAUNCH_FD,
    REPORT_FD,
    Failure,
    Launch,
    Loader,
    Report,
    is_agent_waiting_for_app,
)
from ..upgrade.examiner import add_findings
from .group import cluster

#: The environment variable that holds the file descriptor from which the agent reads its configuration.
CONFIG_FD = "HSMX_CLUSTER_CONFIG_FD"
#: By default glibc keeps an arena per thread and retains freed memory, which costs the agent 1 MB.
MALLOC_SETTINGS = {"MALLOC_ARENA_MAX": "1", "MALLOC_TOP_PAD_": "0", "MALLOC_TRIM_THRESHOLD_": "65536"}
#: Polling interval for the new agent, and the extra time allowed for its first answer, in seconds.
POLL_INTERVAL_S = 0.1
FIRST_REPLY_TIMEOUT_S = 5.0
#: Key of ``ScriptInfo.data`` for the environment as it was before the app was loaded.
_ENVIRONMENT = "hsmx_cluster.environment"


@needs_app("to read its configuration")
@group("agent", HelpSection.INSTALL, order=10, invoke_without_command=True)
@click.pass_context
def agent_group(context: click.Context) -> None:
    """Run, install or restart the agent.

    Without a subcommand, this process becomes the agent.
    """
    if context.invoked_subcommand is None:
        run_agent(context.ensure_object(ScriptInfo))


@subcommand(agent_group)
@click.option(
    "--within-s",
    type=DurationType("s"),
    help="How long the other gateway waits before it takes over: "
    "{minimum} to {maximum} (default: {default}).".format_map(get_arguments(RestartAgent)["within_s"].schema),
)
def _restart(within_s: int | None) -> Output:
    """Restart the agent without a failover.

    Use it after an upgrade, for example. The virtual IPs stay in place.
    """
    requested_at = time.monotonic()
    timeout_s = send(RestartAgent() if within_s is None else RestartAgent(within_s=within_s))["within_s"]
    status = _wait_for_new_agent(requested_at, timeout_s)
    deadline = time.monotonic() + timeout_s
    # Wait for the new agent, so that the next command is not interrupted by another restart.
    while is_agent_waiting_for_app(status) and time.monotonic() < deadline:
        status = _wait_for_new_agent(requested_at, MAX_RESTART_S)
    if is_agent_waiting_for_app(status):
        echo("The app is still loading. The agent restarts once more if its configuration has changed.", err=True)
    took_s = time.monotonic() - requested_at
    role = status["node"]["role"]
    message = _(
        "The agent is back after %(time)s. This gateway is %(role)s.",
        time=format_milliseconds(took_s * 1000),
        role=describe_role(role),
    )
    return Output({"took_s": round(took_s, 2), "role": role}, message)


def _wait_for_new_agent(started_after: float, timeout_s: float) -> Status:
    """Wait for an agent that started after the given monotonic time, and return its status.

    :raises AgentUnavailable: no new agent answers in time.
    """
    deadline = time.monotonic() + timeout_s + FIRST_REPLY_TIMEOUT_S
    while time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL_S)
        max_age_s = time.monotonic() - started_after
        with suppress(AgentUnavailable):
            status = send(GetStatus())
            if status["node"]["agent_up_s"] < max_age_s:
                return status
    raise AgentUnavailable(
        f"The agent stopped and did not come back within {timeout_s:.0f} s.",
        "The service manager must restart it: check `systemctl status hsmx-cluster-agent`. "
        "If this gateway was active, the other gateway has taken over.",
    )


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
    if args == ["agent"] and (REPORT_FD in os.environ or os.path.exists(host_app.find_state_dir() / LAST_GOOD)):
        return True
    return args == ["load-app"] or (args in (["agent"], ["hooks"]) and app_service.is_configured())


def run_agent(info: ScriptInfo) -> NoReturn:
    """Replace this process by the agent, so that the firmware's web app is not in the agent's memory.

    If there is a last good configuration, a child process loads the app, and the agent does not wait long for it.
    """
    environment = info.data.get(_ENVIRONMENT) or dict(os.environ)
    if descriptor := os.environ.pop(REPORT_FD, ""):
        add_findings(_load_app_and_build_report(info, environment), info).send(int(descriptor))
    state_dir = host_app.find_state_dir()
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


def _load_app_and_build_report(info: ScriptInfo, environment: dict[str, str]) -> Report:
    try:
        return Report(_load_config(info, environment))
    except Exception as error:
        return Report(failure=host_app.describe_failure(error))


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


@subcommand(agent_group)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def _repair(yes: bool) -> Output:
    """Reset a damaged node store.

    The damaged file is kept. This gateway is then no longer in a cluster and must join again.
    """
    if not yes and may_prompt():
        echo(_("This gateway will forget its cluster, keys and events. The damaged file and the database are kept."))
        click.confirm(_("Reset the node store?"), abort=True)
    return Output(send(RepairStore()), _print_store_repair_result)


def _print_store_repair_result(result: RepairResult) -> None:
    echo(_("The damaged file is kept as %(path)s. The agent is restarting.", path=result["kept"]))
    echo(_("Run `flask cluster replace` on the other gateway. Then join from here with the code that it prints."))


@cluster.command("hooks", cls=Command, hidden=True, with_appcontext=False)
@pass_script_info
def _hooks(info: ScriptInfo) -> None:
    """Call this app's hooks on the agent's request."""
    descriptor = os.environ.pop(RUNNER_FD, "")
    if not descriptor.isdigit():
        sys.exit("This process is started by the agent.")
    if app_service.is_configured():
        app_service.delegate_hooks(int(descriptor))
    _serve_hooks(info.load_app(), int(descriptor))


@cluster.command("load-app", cls=Command, hidden=True, with_appcontext=False)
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
