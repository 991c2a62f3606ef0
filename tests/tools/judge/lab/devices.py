"""A guest's device, and the attempts that it makes. They must run in the namespace of the lab's client."""

import asyncio
import contextlib
import socket
import struct
from dataclasses import dataclass

from sample_app.lab import Lab
from sample_app.lab.internet import SITE

#: A guest gives an attempt up after this time.
PATIENCE_S = 3.0
_RECURSION_DESIRED = 0x0100
_ADDRESS_QUESTION = struct.pack("!2H", 1, 1)


@dataclass(frozen=True)
class Device:
    name: str
    address: str
    router: str


async def request(
    device: Device, host: str, path: str, form: str | None = None, port: int = 80, patience_s: float = PATIENCE_S
) -> tuple[int, bytes]:
    """Return an answer's status and body; status 0 if there is none in time."""
    head = f"{'GET' if form is None else 'POST'} {path} HTTP/1.0\r\nHost: {host}\r\nContent-Length: {len(form or '')}"
    with contextlib.suppress(OSError, IndexError):
        async with asyncio.timeout(patience_s):
            reader, writer = await asyncio.open_connection(host, port, local_addr=(device.address, 0))
            with contextlib.closing(writer):
                writer.write(f"{head}\r\nContent-Type: application/x-www-form-urlencoded\r\n\r\n{form or ''}".encode())
                answer = await reader.read()
        return int(answer.split(maxsplit=2)[1]), answer.partition(b"\r\n\r\n")[2]
    return 0, b""


async def resolve(device: Device, resolver: str, number: int) -> bool:
    """Return whether a name resolves that no cache has."""
    name = b"".join(bytes([len(label)]) + label.encode() for label in f"{number}.{SITE}.".split("."))
    query = struct.pack("!6H", number % 65536, _RECURSION_DESIRED, 1, 0, 0, 0) + name + _ADDRESS_QUESTION
    return socket.inet_aton(Lab.outside) in await exchange(device, resolver, 53, query)


async def exchange(device: Device, host: str, port: int, datagram: bytes) -> bytes:
    """Return the answer to a new UDP flow; nothing if there is none in time."""
    with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as line:
        line.setblocking(False)
        line.bind((device.address, 0))
        line.connect((host, port))
        line.send(datagram)
        async with asyncio.timeout(PATIENCE_S):
            return await asyncio.get_running_loop().sock_recv(line, 512)
    return b""
