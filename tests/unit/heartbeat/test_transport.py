"""UDP paths: a socket error silences that path, and never stops the loop."""

import errno
import socket
from typing import Any

import pytest

from flask_hsmx_cluster.core.heartbeat.datagram import MAX_SIZE
from flask_hsmx_cluster.core.heartbeat.transport import DATAGRAMS_PER_TURN, UdpEndpoints, UdpPath
from flask_hsmx_cluster.core.linux.inbox import Inbox

ENDS = UdpEndpoints("sync0", "fd00::1", "fd00::2", 5555)


def test_unsupported_address_family_closes_only_that_path(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: Any) -> Any:
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr("flask_hsmx_cluster.core.heartbeat.transport.socket.socket", refuse)
    path = UdpPath("sync", 1, ENDS)
    path.open()
    assert path.fileno() is None
    assert "not supported" in path.problem


def test_socket_that_only_reports_errors_does_not_block_the_loop() -> None:
    reads: list[int] = []

    class Broken(socket.socket):
        def recv(self, *_: Any) -> bytes:
            reads.append(1)
            if len(reads) > 1000:
                raise AssertionError("it never ends")
            raise ConnectionRefusedError

    with Broken() as broken:
        assert Inbox(broken).take(DATAGRAMS_PER_TURN) == []
        assert len(reads) == DATAGRAMS_PER_TURN


def test_largest_heartbeat_is_read_whole_and_a_larger_packet_stays_oversized() -> None:
    frame = bytes(16 + MAX_SIZE)  # with Ethernet's header and the length
    sender, receiver = socket.socketpair(type=socket.SOCK_DGRAM)
    with sender, receiver:
        sender.send(frame)
        sender.send(bytes(1500))
        whole, cut = Inbox(receiver).take(2)
    assert whole == frame
    assert len(cut) > len(frame)
