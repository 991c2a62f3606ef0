"""A server that one of our clients asks, without a network: it sends what the fuzzer says, and then on and on."""

import io
import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

from ..target import InvariantViolated

#: A client reads no more beyond what it needs, bytes.
MAX_READ_BYTES = 1024 * 1024


class _Stream(io.RawIOBase):
    """Bytes, and then spaces for as long as anybody reads; of no bytes it is only the end."""

    def __init__(self, data: bytes) -> None:
        self._data = io.BytesIO(data)
        self._ends = not data
        self._beyond = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        piece = self._data.read(len(buffer))
        if not piece and not self._ends:
            piece = b" " * len(buffer)
            self._beyond += len(piece)
            if self._beyond > MAX_READ_BYTES:
                raise InvariantViolated("whatever a server sends is read")
        buffer[: len(piece)] = piece
        return len(piece)


class Connection:
    """What a client has of it, as far as :mod:`http.client` and :mod:`smtplib` use a socket.

    :param answers: one for each file that is made of it: of HTTP, for each question.
    """

    def __init__(self, answers: Iterator[bytes]) -> None:
        self._answers = answers
        self._idle: socket.socket | None = None

    def fileno(self) -> int:
        """Return a socket that is connected to nothing: the kernel is asked what is still unsent."""
        self._idle = self._idle or socket.socket(socket.AF_UNIX)
        return self._idle.fileno()

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Stream(next(self._answers, b"")))

    def getpeercert(self, binary_form: bool) -> bytes:
        return b""

    def getsockname(self) -> tuple[str, int]:
        return "10.0.0.1", 50000

    def sendall(self, _data: bytes) -> None: ...

    def setsockopt(self, *_words: int) -> None: ...

    def settimeout(self, _seconds: float) -> None: ...

    def close(self) -> None:
        if self._idle is not None:
            self._idle.close()
            self._idle = None


def patch_connections(connection: Connection) -> AbstractContextManager[object]:
    """Let every client of TCP in this process reach that server."""
    return mock.patch("socket.create_connection", lambda *_words, **_more: connection)
