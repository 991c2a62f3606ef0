"""The two gateways as a rehearsal uses them: this one directly, the other one through requests."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Annotated, Any, TypeVar

from ..agent.cluster import Cluster
from ..core.node.failover import announce_failover
from ..errors import PeerUnavailable, RequestRefused
from ..heartbeat.devices import ports_now
from ..linux.clock import boot_time_s
from ..peer.rpc import PeerRPC
from ..sentence import Sentence
from ..values import Json, Text, between, max_length, read, write
from . import checks
from .probe import Prober, targets
from .run import Look, ProbeReport
from .sheet import MAX_ADDRESSES, MAX_SERVICES, MAX_TEXT, Milliseconds

T = TypeVar("T")
ASK_TIMEOUT_S = 5.0
FAILOVER_TIMEOUT_S = 18.0


@dataclass(frozen=True)
class _Probe:
    token: Annotated[int, between(0, 2**32 - 1)]
    unpinged: Annotated[tuple[Text, ...], max_length(MAX_ADDRESSES)]


@dataclass(frozen=True)
class _Moved:
    took_ms: Milliseconds


def from_peer(parse: type[T] | Callable[[Any], T], data: object) -> T:
    """Return the other gateway's data as a value of a type.

    :raises PeerUnavailable: it does not fit.
    """
    try:
        return read(parse, data) if isinstance(parse, type) else parse(data)
    except ValueError:
        raise PeerUnavailable(
            Sentence("The other gateway's message about a rehearsal cannot be read."),
            Sentence("Install the same version on both gateways."),
        ) from None


class ThisGateway:
    """Serves the rehearsal, whichever gateway conducts it.

    :param status: the verb ``status``.
    :param hand_over: the ordinary failover of an active gateway.
    """

    def __init__(
        self, cluster: Cluster, rpc: PeerRPC, status: Callable[[], Json], hand_over: Callable[[], Json]
    ) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._status = status
        self._hand_over = hand_over
        self._lock = threading.Lock()
        self._prober: Prober | None = None
        rpc.handle("rehearsal_look", lambda _sender, _arguments: write(self.look()))
        rpc.handle("rehearsal_read", lambda _sender, _arguments: write(self.read()))
        rpc.handle("rehearsal_probe", self._on_probe)
        rpc.handle("rehearsal_move", lambda _sender, _arguments: {"took_ms": self.hand_over()})

    def look(self) -> Look:
        status = self._status()
        obstacle = next(checks.obstacles(status), None)
        texts = (obstacle.text[:MAX_TEXT], obstacle.remedy) if obstacle else ("", "")
        return Look(status["node"]["role"], *texts, tuple(checks.services(status)[: MAX_SERVICES // 2]))

    def probe(self, token: int, unpinged: Collection[str]) -> None:
        with self._lock:
            if self._prober is not None:
                self._prober.stop()
            self._prober = None
            if token:
                settings = self._cluster.require_revision_state().applied.settings
                wanted = targets(settings, ports_now(), self._cluster.heartbeat.peer_macs(), unpinged)
                self._prober = Prober(wanted, token, self._cluster.role() == "active")

    def read(self) -> ProbeReport:
        if (prober := self._prober) is None:
            raise RequestRefused(restarted(self._cluster.config.node_name))
        return ProbeReport(boot_time_s(), tuple(prober.records()), prober.delay_s)

    def hand_over(self) -> float:
        announce_failover(self._rpc)
        return float(self._hand_over()["took_ms"])

    def _on_probe(self, _sender: str, arguments: Json) -> Json:
        wish = from_peer(_Probe, arguments)
        self.probe(wish.token, wish.unpinged)
        return {}


class OtherGateway:
    def __init__(self, rpc: PeerRPC) -> None:
        self._rpc = rpc

    def look(self) -> Look:
        return from_peer(Look, self._rpc.ask("rehearsal_look", ASK_TIMEOUT_S))

    def probe(self, token: int, unpinged: Collection[str]) -> None:
        self._rpc.ask("rehearsal_probe", ASK_TIMEOUT_S, token=token, unpinged=list(unpinged))

    def read(self) -> ProbeReport:
        return from_peer(ProbeReport, self._rpc.ask("rehearsal_read", ASK_TIMEOUT_S))

    def hand_over(self) -> float:
        return from_peer(_Moved, self._rpc.ask("rehearsal_move", FAILOVER_TIMEOUT_S, repeatable=False)).took_ms


def restarted(name: str) -> Sentence:
    return Sentence("The agent of %(name)s was restarted during the rehearsal.", name=name)
