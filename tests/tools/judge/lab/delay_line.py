"""A slow and uneven cable: ``python -m tests.tools.judge.lab.delay_line SWITCH CABLE MIN_MS MAX_MS``.

The lab's kernel may lack netem, so frames are delayed by hand: packet sockets at both of the cable's ports see each
frame that a gateway sends before the switch drops it (which :meth:`Faults.cut` makes it do), and this program sends it
on to the other port after a random time. Frames overtake each other, as they do where a path has several queues, some
arrive twice, and some heartbeats with a wrong bit.
"""

import contextlib
import heapq
import itertools
import random
import select
import socket
import sys
import time

from sample_app.lab import Namespace

_SOL_PACKET = 263
_PACKET_VNET_HDR = 15
#: Longest frame: segments leave a gateway uncut, with their checksums left to be filled in, as their header says.
_LONGEST = 70_000
#: Frames that may wait; more are lost, as in any queue.
_QUEUE = 20_000
#: Shares of all frames that arrive twice, and of those of UDP in which one bit of the content is wrong. (Checksums are
#: filled in later than here: in TCP a wrong bit would pass for a right one, which no wire does.)
_TWICE = 0.05
_WRONG = 0.05
#: Where the content of UDP over IPv4 begins, and the protocol's number and place, behind the header of the port.
_UDP_CONTENT = 10 + 14 + 20 + 8
_UDP = 17
_PROTOCOL = 10 + 14 + 9


def _open_port(switch: Namespace, name: str) -> socket.socket:
    with switch.entered():
        port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(socket.ETH_P_ALL))
        port.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
        port.bind((name, socket.ETH_P_ALL))
    port.setblocking(False)
    return port


def mangle_frame(frame: bytes, dice: random.Random) -> list[bytes]:
    """Return a frame as it arrives: whole as a rule, once or twice."""
    if frame[_PROTOCOL] == _UDP and len(frame) > _UDP_CONTENT and dice.random() < _WRONG:
        wrong = bytearray(frame)
        wrong[dice.randrange(_UDP_CONTENT, len(frame))] ^= 1 << dice.randrange(8)
        frame = bytes(wrong)
    return [frame] * (2 if dice.random() < _TWICE else 1)


def main(switch: str, cable: str, least_ms: str, most_ms: str) -> None:
    """Delay until standard input is closed."""
    here, peer_port = (_open_port(Namespace(switch), f"{cable}-{gateway}") for gateway in ("a", "b"))
    far = {here.fileno(): (here, peer_port), peer_port.fileno(): (peer_port, here)}
    waiting: list[tuple[float, int, socket.socket, bytes]] = []
    numbers = itertools.count()
    dice = random.Random()
    print("ready", flush=True)
    while True:
        wait_s = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        ready, _, _ = select.select([*far, 0], [], [], wait_s)
        if 0 in ready:
            return
        for descriptor in ready:
            port, other = far[descriptor]
            with contextlib.suppress(BlockingIOError):
                while True:
                    frame, (_, _, kind, *_) = port.recvfrom(_LONGEST)
                    if kind == socket.PACKET_OUTGOING or len(waiting) >= _QUEUE:
                        continue
                    for copy in mangle_frame(frame, dice):
                        due = time.monotonic() + dice.uniform(float(least_ms), float(most_ms)) / 1000
                        heapq.heappush(waiting, (due, next(numbers), other, copy))
        while waiting and waiting[0][0] <= time.monotonic():
            _, _, port, frame = heapq.heappop(waiting)
            with contextlib.suppress(OSError):  # no carrier, or its queue is full: the frame is lost
                port.send(frame)


if __name__ == "__main__":
    main(*sys.argv[1:])
