"""A hostile guest: ``python -m tests.tools.judge.lab.hostile_guest CLIENT A B ADDRESS``, by their namespaces.

Hears what heartbeats both gateways send on the guests' network, and sends them on from a MAC of its own: whole, cut and
changed, with noise among them. To the gateways, and to them alone, it also says that the address is its own: whom a
guest deceives besides no gateway can help. Its frames have no gateway's MAC: a switch would believe that, too.
"""

import errno
import itertools
import random
import socket
import struct
import sys
import time

from sample_app.lab import Namespace

MAC = bytes.fromhex("02eeeeeeeeee")
PORT = "lan0"
#: It hears this many of each gateway's heartbeats first, at most so long, s.
HEARD = 10
HEARS_S = 2.0
#: Between two frames, and in all if nobody ends it before, s.
PAUSE_S = 0.002
MAX_S = 60.0
_ETHERNET = b"\x88\xb5"
_IPV4 = b"\x08\x00"
_ARP = b"\x08\x06"


def open_packet_socket(namespace: Namespace, protocol: int) -> socket.socket:
    """Open a socket that sends whole frames on the guests' network, and hears them if there is a protocol."""
    with namespace.entered():
        raw_socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(protocol))
        raw_socket.bind((PORT, protocol))
    raw_socket.settimeout(0.1)
    return raw_socket


def heartbeats(gateway: Namespace) -> list[bytes]:
    """Return heartbeats that a gateway has just sent: whole frames."""
    frames: list[bytes] = []
    until = time.monotonic() + HEARS_S
    with open_packet_socket(gateway, socket.ETH_P_ALL) as port:
        while len(frames) < HEARD and time.monotonic() < until:
            try:
                frame, (_, _, kind, *_) = port.recvfrom(2048)
            except TimeoutError:
                continue
            except OSError as error:
                if error.errno != errno.ENETDOWN:
                    raise
                break  # another fault has switched the gateway off
            if kind == socket.PACKET_OUTGOING and b"HX\x01" in (frame[16:19], frame[42:45]):
                frames.append(frame)
    return frames


def forge_heartbeat(frame: bytes, dice: random.Random) -> bytes:
    """Return a heartbeat as its own: a recording, or what it has made of it."""
    start = 16 if frame[12:14] == _ETHERNET else 42
    payload = bytearray(frame[start:])
    match dice.randrange(4):
        case 0:
            payload[dice.randrange(len(payload))] ^= 1 << dice.randrange(8)
        case 1:
            payload[4:] = dice.randbytes(len(payload) - 4)
        case 2:
            del payload[dice.randrange(1, len(payload)) :]
    head = bytearray(frame[:start])
    head[6:12] = MAC
    if head[12:14] == _IPV4:
        head[40:42] = b"\0\0"  # no checksum over the data
    return bytes(head + payload)


def build_arp_claim(gateway: bytes, address: str) -> bytes:
    """Return an ARP answer to a gateway, by its MAC: the address is this guest's."""
    ip = socket.inet_aton(address)
    return gateway + MAC + _ARP + struct.pack("!HHBBH", 1, 0x0800, 6, 4, 2) + MAC + ip + gateway + ip


def main(client: str, first: str, second: str, address: str) -> None:
    """Go on until it is killed."""
    heard = [frame for gateway in (first, second) for frame in heartbeats(Namespace(gateway))]
    claims = [build_arp_claim(mac, address) for mac in {frame[6:12] for frame in heard}]
    dice = random.Random(len(heard))
    until = time.monotonic() + MAX_S
    with open_packet_socket(Namespace(client), 0) as port:
        print("ready", flush=True)
        for number in itertools.cycle(range(10)):
            if not heard or time.monotonic() > until:
                return
            port.send(dice.choice(claims) if number == 0 else forge_heartbeat(dice.choice(heard), dice))
            time.sleep(PAUSE_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
