"""The agent of a simulated gateway."""

import base64
import json
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from ...agent.main import run
from ...core.agent_config import AgentConfig
from ...core.health.status import Status
from ...core.i18n.sentence import Sentence
from ...core.node.agent import Agent
from ...core.node.manager import Manager
from ...core.rpc.client import result_from_dict
from ...core.rpc.http_client import PeerRoute
from ...core.settings.notify import Target
from ...errors import ClusterError, PeerUnavailable
from ...notify.manager import NotifyManager
from ...notify.message import Message, SendResult
from ...notify.sender import SenderProcess
from ...replication.config import CREDENTIALS

if TYPE_CHECKING:
    from ..machine.machine import Machine


class SimulationNotice(Manager):
    def amend_status(self, status: Status) -> None:
        status["simulated"] = True


class SimulatedSender(SenderProcess):
    """Drops a notification. A failure would raise an alarm that nobody could mend."""

    _ANSWER = Sentence("A simulated pair sends nothing.")

    def __init__(self, _target: Target, message: Message) -> None:
        self.message = message

    def result(self) -> SendResult:
        return SendResult(True, self._ANSWER)

    def wait(self) -> SendResult:
        """Tell the operator who sends a test that it has not arrived."""
        return SendResult(False, self._ANSWER)

    def kill(self) -> None:
        """Do nothing: there is no process."""


def prepare_database(state_dir: Path) -> None:
    """Leave what ``flask cluster database prepare`` leaves for the agent."""
    (state_dir / CREDENTIALS).write_text(json.dumps({"dsn": "", "certificate": ""}))


def main(config: str, machine: Machine, expose: Callable[[Agent], None], waits_when_behind: bool) -> None:
    """Run the agent.

    :param expose: gets the agent as soon as it is assembled.
    """

    def register(agent: Agent) -> None:
        agent.add(SimulationNotice())
        vars(agent.get(NotifyManager))["_send"] = SimulatedSender
        expose(agent)

    run(
        AgentConfig.from_json(config),
        post_to_peer=partial(_post, machine),
        probe_app=lambda *_: True,  # a simulated gateway's app runs in the test's own process
        traces_uplink=False,
        waits_when_behind=waits_when_behind,
        register=register,
    )


def _post(
    machine: Machine, routes: Sequence[PeerRoute], port: int, path: str, body: bytes, timeout_s: float, repeatable: bool
) -> bytes:
    """Hand a message to the peer's agent over the first route that works, as the peer's web app does."""
    for route in routes:
        if peer := machine.find_host(route.remote):
            verb = path.rpartition("/")[2]
            sender = {"address": route.local or machine.find_source(route.remote)} if verb == "peer" else {}
            request = {"verb": verb, "arguments": {"message": base64.b64encode(body).decode(), **sender}}
            try:
                answer = peer.ask_agent(json.dumps(request).encode() + b"\n", timeout_s)
                return base64.b64decode(result_from_dict(json.loads(answer))["message"])
            except OSError, ValueError, ClusterError:
                break
    raise PeerUnavailable(
        Sentence("The other gateway is unreachable."), Sentence("Check that it is on, and that its agent runs.")
    )
