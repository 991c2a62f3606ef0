"""Classic BPF socket filters. A dropped packet does not wake the process."""

from __future__ import annotations

import ctypes
import socket
import struct
from collections.abc import Sequence

_SO_ATTACH_FILTER = 26


def attach_filter(to: socket.socket, program: Sequence[tuple[int, int, int, int]]) -> None:
    """Replace a socket's filter. An instruction is: code, jump if true, jump if false, operand."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *line) for line in program))
    to.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("@HP", len(program), ctypes.addressof(code)))
