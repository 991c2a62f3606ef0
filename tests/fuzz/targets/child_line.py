"""What the agent's own children say to the heartbeat loop: should one be broken or taken, addresses must stay kept."""

from flask_hsmx_cluster.arbiter.process import ArbiterProcess
from flask_hsmx_cluster.core.heartbeat.worker_clients import ArbiterClient, DatabaseClient, ServicesClient
from flask_hsmx_cluster.core.rpc.worker import LONGEST_LINE
from flask_hsmx_cluster.core.rpc.worker_process import WorkerProcess
from flask_hsmx_cluster.replication.in_agent.process import ReplicatorProcess
from flask_hsmx_cluster.services.process import ServicesProcess

from ..target import InvariantViolated, Target, line
from .heartbeats import Heartbeats, Socket


class _FastSocket(Socket):
    def close(self) -> None: ...

    def fileno(self) -> int:
        return -1


class FuzzTarget(Target):
    name = "child_line"
    longest = 64 * 1024
    is_json = True
    words = (b"event", b"verb", b"ok", b"result", b"error", b"promote", b"renew", b"yield", b"set_synchronous", b"\n")

    def __init__(self) -> None:
        self._system = Heartbeats()
        self._system.greet()
        self._events: list[tuple[object, ...]] = []
        self._links: list[WorkerProcess] = [
            object.__new__(kind) for kind in (ReplicatorProcess, ServicesProcess, ArbiterProcess)
        ]
        for link in self._links:
            WorkerProcess.__init__(link)
        self._clients: tuple[DatabaseClient | ServicesClient | ArbiterClient, ...] = (
            DatabaseClient(self._links[0], True),  # type: ignore[arg-type]
            ServicesClient(self._links[1], lambda *logged: self._events.append(logged)),
            ArbiterClient(self._links[2], required=True),
        )

    def seeds(self) -> list[bytes]:
        error = {"code": "refused", "message": "m", "remedy": "r"}
        return [
            line(message)
            for message in (
                {"event": "follower", "streaming": True, "caught_up": True},
                {"id": 1, "verb": "promote", "term": 0, "ok": True, "result": {}},
                {"id": 1, "verb": "is_synchronous", "term": 0, "ok": True, "result": {"synchronous": True}},
                {"id": 1, "verb": "renew", "term": 0, "ok": True, "result": {"renewed": False}},
                {"id": 1, "verb": "renew", "term": 0, "ok": False, "error": error},
                {"id": 1, "verb": "yield", "ok": True, "result": {"confirmed": True}},
                {"id": 1, "verb": "set_synchronous", "ok": True, "result": {"on": True}},
                {"event": "stage", "turn": 0, "stage": "before_active"},
                {"event": "failed", "error": error},
                {"event": "seen", "answers": True, "text": ""},
                {"event": "answer", "turn": 0, "word": "granted", "at": 1.0},
            )
        ]

    def take(self, data: bytes) -> bool:
        self._events.clear()
        with self._system.clock():
            for link, client in zip(self._links, self._clients, strict=True):
                fast_socket = _FastSocket()
                fast_socket.waiting = [data + b"\n"]
                link._fast, link._lines = fast_socket, b""  # type: ignore[assignment]
                for event in client.receive() or ():
                    self._system.runtime.dispatch(event)
                if len(link._lines) > LONGEST_LINE:
                    raise InvariantViolated("a line without end fills the memory")
            self._system.now += 0.01
            self._system.runtime.turn()
        return True
