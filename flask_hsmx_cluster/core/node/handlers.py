"""Answers the agent's simple requests, which belong to no manager: ports, events, and messages from the peer."""

import base64
from collections.abc import Callable

from ...errors import RequestRefused
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from ..rpc.dispatch import handles
from . import api
from .part import AgentCore, AgentPart
from .session_keys import SessionKeyMonitor

#: Maximum number of characters in the events of one reply. The JSON of the reply may be twice as long.
MAX_EVENTS_SIZE = 200_000


class NodeRequestHandlers(AgentPart):
    def __init__(self, core: AgentCore, session_keys: SessionKeyMonitor) -> None:
        super().__init__(core)
        self._session_keys = session_keys
        self.list_unreadable_files: Callable[[], dict[str, tuple[str, ...]]] = dict

    @handles(api.ListPorts)
    def list_ports(self) -> api.PortList:
        return {"ports": self._heartbeat.ports()}

    @handles(api.ListEvents)
    def list_events(self, request: api.ListEvents) -> api.EventList:
        self._heartbeat.flush_events()
        events = self._store.events(request.limit, request.before)
        size = 0
        for count, event in enumerate(events):
            size += len(event["text"]) + sum(map(len, event["evidence"])) + 200
            if size > MAX_EVENTS_SIZE:  # the reply's length is limited; the client gets the next page with `before`
                return {"events": events[:count]}
        return {"events": events}

    @handles(api.RecordRefusal)
    def record_refusal(self, request: api.RecordRefusal) -> None:
        text = Sentence("A request was accepted, but then refused: %(why)s", why=request.why)
        self._store.record("request_refused", "warning", text, [request.remedy] if request.remedy else [])

    @handles(api.RepairStore)
    def repair_store(self) -> api.RepairResult:
        """Refuse the repair request, because only an agent in recovery mode has a damaged store."""
        raise RequestRefused(Sentence("The node store of this gateway is intact. There is nothing to repair."))

    @handles(api.RelayPeerMessage)
    def relay_peer_message(self, request: api.RelayPeerMessage) -> api.RelayedMessage:
        """Answer a request that the peer has sent to this gateway's web app.

        The reply also carries what the agent wants from the web app: its session keys' hashes, and access to files.
        """
        self._rpc.relayed_at = boot_time_s()
        reply = answer_relayed_message(request.message, lambda message: self._rpc.answer(message, request.address))
        if salt := self._session_keys.ask_web_app():
            reply["key_salt"] = salt
        return {**reply, "unreadable": paths} if (paths := self.list_unreadable_files()) else reply

    @handles(api.Ping)
    def ping(self) -> None:
        """Return an empty reply, which shows the peer that this agent is alive."""

    @handles(api.AnnounceAction)
    def note_user_of_announced_action(self, request: api.AnnounceAction) -> None:
        self._store.attribution.expect(request.action)


def answer_relayed_message(encoded: str, answer: Callable[[bytes], bytes]) -> api.RelayedMessage:
    """Answer a message that the web app has relayed in base64."""
    try:
        message = base64.b64decode(encoded, validate=True)
    except ValueError:
        raise RequestRefused(Sentence("The message is not accepted.")) from None
    return {"message": base64.b64encode(answer(message)).decode()}
