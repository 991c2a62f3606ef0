"""RADIUS accounting requests (RFC 2866, RFC 2869), as far as the portal needs them."""

import hashlib
import secrets
import socket
import struct
from collections.abc import Mapping

PORT = 1813
USER_NAME = 1
FRAMED_IP_ADDRESS = 8
CALLING_STATION_ID = 31
NAS_IDENTIFIER = 32
STATUS_TYPE = 40
INPUT_OCTETS = 42
OUTPUT_OCTETS = 43
SESSION_ID = 44
SESSION_TIME = 46
INPUT_GIGAWORDS = 52
OUTPUT_GIGAWORDS = 53
STATUS = {"start": 1, "stop": 2, "interim": 3}
REQUEST = 4
RESPONSE = 5


def build_packet(code: int, number: int, seed: bytes, body: bytes, secret: str) -> bytes:
    """Return a packet with its authenticator. The seed is zeros in a request, and the request's in a response."""
    head = struct.pack("!BBH", code, number, 20 + len(body))
    return head + hashlib.md5(head + seed + body + secret.encode()).digest() + body


def send_request(server: str, secret: str, attributes: Mapping[int, int | str]) -> None:
    """Send a request and wait for its response.

    :raises OSError: the server has not confirmed it.
    """
    values = {
        kind: value.to_bytes(4) if isinstance(value, int) else value.encode() for kind, value in attributes.items()
    }
    body = b"".join(bytes((kind, 2 + len(value))) + value for kind, value in values.items())
    request = build_packet(REQUEST, secrets.randbelow(256), bytes(16), body, secret)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as line:
        line.settimeout(3)
        line.connect((server, PORT))
        line.send(request)
        response = line.recv(4096)
    if response != build_packet(RESPONSE, request[1], request[4:20], response[20:], secret):
        raise OSError("the RADIUS server has another secret")
