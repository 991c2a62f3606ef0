"""The passive gateway asks the shared addresses themselves for an answer: ARP says nothing of routes and firewalls."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from ...decision.model import Role
from ...network.addresses import SharedAddress
from ...network.echo import EchoSocket, Question

if TYPE_CHECKING:
    from .session import Session

#: So many addresses are asked on a port: virtual IPs first, then networks.
MAX_PER_PORT = 4
#: An address that has never answered is asked once in so many ticks: a firewall may log each packet.
CLOSED_EVERY = 30


class Pinger:
    """Asks once a second, and leaves the result in the watched ports, for the heartbeats.

    Silence counts only of an address that has answered before, on either gateway: a firewall may be meant to keep it
    silent.
    """

    def __init__(self, open_socket: Callable[[], EchoSocket] = EchoSocket) -> None:
        self._open_socket = open_socket
        self._socket: EchoSocket | None = None
        self._has_answered: set[bytes] = set()
        self._missed: dict[bytes, int] = {}

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()

    def tick(self, session: Session, sources: Mapping[SharedAddress, bytes]) -> None:
        """Take the answers to the last questions, and ask again.

        :param sources: for shared addresses, this gateway's own address in their network.
        """
        core = session.core
        answers = self._socket.answers() & self._missed.keys() if self._socket and self._missed else set()
        self._has_answered |= answers
        missed = {target: 0 if target in answers else count + 1 for target, count in self._missed.items()}
        self._missed = {}
        reports = dict(zip(core.plan.ports, core.peer_ports(), strict=False))
        counts: dict[str, dict[bytes, int]] = {name: {} for name in session.watched}
        taken = Counter[str]()
        first: dict[str, bytes] = {}
        for address, source in sources.items():
            name, target = address.port, address.interface.ip.packed
            taken[name] += 1
            if name not in reports or name not in counts or taken[name] > MAX_PER_PORT:
                continue
            if address.key[1] == min(session.watched[name].addresses):  # the same one on both gateways
                first[name] = target
                if reports[name].replies:
                    self._has_answered.add(target)
            # Where ARP has no answer either, the decision core has better evidence.
            if core.role is Role.PASSIVE and reports[name].holds and core.ports[name].unanswered <= 1:
                port = session.watched[name]
                mac = port.virtual_mac if address.switched else reports[name].mac
                counts[name][target] = missed.get(target, 0)
                if core.ports[name].carrier:
                    self._ask(Question(name, source, port.mac, target, mac), missed.get(target, 0))
        for name, asked in counts.items():
            longest = max((count for target, count in asked.items() if target in self._has_answered), default=0)
            session.watched[name].replies = first.get(name) in answers
            session.watched[name].mute = longest > 0 and longest >= core.questions()

    def _ask(self, question: Question, missed: int) -> None:
        try:
            self._socket = self._socket or self._open_socket()
        except OSError:  # no descriptor is left: what was not asked does not count
            return
        pauses = question.target not in self._has_answered and missed > 2 and missed % CLOSED_EVERY
        if pauses or self._socket.ask(question, insist=missed > 0):
            self._missed[question.target] = missed
