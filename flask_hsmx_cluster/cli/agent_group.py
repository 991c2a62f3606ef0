"""The group ``flask cluster agent``, and its commands that ask the running agent."""

from contextlib import suppress

import click

from ..core.cli.app_use import needs_app
from ..core.cli.base import (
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
from ..core.linux.clock import boot_time_s, poll
from ..core.node.api import GetStatus, RepairResult, RepairStore, RestartAgent
from ..core.rpc.request import get_arguments
from ..errors import AgentUnavailable
from ..settings.cli_options import DurationType
from ..startup.loader import (
    is_agent_waiting_for_app,
)

#: Polling interval for the new agent, and the extra time allowed for its first answer, in seconds.
POLL_INTERVAL_S = 0.1
FIRST_REPLY_TIMEOUT_S = 5.0


@needs_app("to read its configuration")
@group("agent", invoke_without_command=True)
@click.pass_context
def agent_group(context: click.Context) -> None:
    """Run, install or restart the agent.

    Without a subcommand, this process becomes the agent.
    """
    if context.invoked_subcommand is None:
        from .agent import run_agent  # imported late, because it needs the app

        run_agent(context)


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
    requested_at = boot_time_s()
    status = restart_and_wait(RestartAgent() if within_s is None else RestartAgent(within_s=within_s))
    took_s = boot_time_s() - requested_at
    role = status["node"]["role"]
    message = _(
        "The agent is back after %(time)s. This gateway is %(role)s.",
        time=format_milliseconds(took_s * 1000),
        role=describe_role(role),
    )
    return Output({"took_s": round(took_s, 2), "role": role}, message)


def restart_and_wait(request: RestartAgent) -> Status:
    """Restart the agent, and return the new one's status.

    :raises ClusterError: the agent refuses, or does not come back in time.
    """
    requested_at = boot_time_s()
    timeout_s = send(request)["within_s"]
    status = _wait_for_new_agent(requested_at, timeout_s)
    # Wait for the app too, so that the next command is not interrupted by another restart.
    for _attempt in poll(timeout_s, POLL_INTERVAL_S):
        if not is_agent_waiting_for_app(status):
            break
        status = _wait_for_new_agent(requested_at, MAX_RESTART_S)
    if is_agent_waiting_for_app(status):
        echo("The app is still loading. The agent restarts once more if its configuration has changed.", err=True)
    return status


def _wait_for_new_agent(started_after: float, timeout_s: float) -> Status:
    """Wait for an agent that started after the given boot time, and return its status.

    :raises AgentUnavailable: no new agent answers in time.
    """
    for _attempt in poll(timeout_s + FIRST_REPLY_TIMEOUT_S, POLL_INTERVAL_S):
        max_age_s = boot_time_s() - started_after
        with suppress(AgentUnavailable):
            status = send(GetStatus())
            if status["node"]["agent_up_s"] < max_age_s:
                return status
    raise AgentUnavailable(
        f"The agent stopped and did not come back within {timeout_s:.0f} s.",
        "The service manager must restart it: check `systemctl status hsmx-cluster-agent`. "
        "If this gateway was active, the other gateway has taken over.",
    )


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
