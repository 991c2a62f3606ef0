"""The agent's end of the replicator: what is too long harms one question, and not all that come after it."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress

import pytest

from flask_hsmx_cluster.core.rpc import worker as worker_module
from flask_hsmx_cluster.core.rpc import worker_process
from flask_hsmx_cluster.core.rpc.worker import AgentSocket
from flask_hsmx_cluster.errors import ClusterError, RequestRefused
from flask_hsmx_cluster.replication.in_agent.process import ReplicatorDown, ReplicatorProcess


class FakeWorker:
    """A worker connection with the worker's ends of its sockets. ``answer`` is the reply to the next request."""

    def __init__(self) -> None:
        self.link = ReplicatorProcess()
        self.link._fast, self.fast = socket.socketpair()
        self.link._slow, self.slow = socket.socketpair()
        self.line = AgentSocket(self.slow.detach())

    def answer_once(self, **answer: object) -> threading.Thread:
        def serve() -> None:
            message = self.line.read()
            assert message is not None
            self.line.write({"id": message["id"], "verb": message["verb"], **answer})

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        return thread


@pytest.fixture
def linked(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeWorker]:
    for module in (worker_process, worker_module):
        monkeypatch.setattr(module, "LONGEST_LINE", 100_000)
    linked = FakeWorker()
    yield linked
    linked.link.stop()
    linked.fast.close()
    linked.line._file.close()
    linked.line._socket.close()


def test_an_oversized_worker_reply_is_refused_and_the_next_request_works(linked: FakeWorker) -> None:
    for size, fits in ((200_000, False), (10, True)):
        thread = linked.answer_once(ok=True, result={"rows": "x" * size})
        if fits:
            assert linked.link._exchange("quarantine", {}, 20) == {"rows": "x" * size}
        else:
            with pytest.raises(ClusterError, match="too long"):
                linked.link._exchange("quarantine", {}, 20)
        thread.join()


def test_an_oversized_request_is_refused_before_it_reaches_the_worker(linked: FakeWorker) -> None:
    with pytest.raises(RequestRefused, match="too large"):
        linked.link._exchange("make", {"request": "x" * 200_000}, 20)
    thread = linked.answer_once(ok=True, result={"made": True})
    assert linked.link._exchange("make", {"request": "x"}, 20) == {"made": True}
    thread.join()


def test_a_broken_worker_socket_restarts_the_worker(linked: FakeWorker) -> None:
    def flood() -> None:
        linked.line.read()
        with suppress(OSError):  # the agent stops reading before the end
            linked.line._socket.sendall(json.dumps({"id": 0, "rows": "x" * 500_000}).encode() * 2)

    thread = threading.Thread(target=flood, daemon=True)
    thread.start()
    with pytest.raises(ReplicatorDown):
        linked.link._exchange("look", {}, 20)
    assert linked.link._slow is None
    assert not linked.link.alive()
    thread.join(5)


def test_a_worker_notices_an_agent_that_exits_with_unread_replies() -> None:
    """The kernel then reports a connection reset instead of end of file."""
    ours, theirs = socket.socketpair()
    line = AgentSocket(theirs.detach())
    line.write({"event": "failed"})
    ours.close()
    assert line.read() is None
    line._file.close()
    line._socket.close()
