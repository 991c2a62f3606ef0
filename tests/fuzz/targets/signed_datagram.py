"""Heartbeats of a taken gateway: everything in them is the attacker's, and signed with the right key.

An input is a course of datagrams: each a byte that says how much time passes and what is kept of a true one, a length,
and so many bytes of what is signed. The core takes them as it takes any; the time is that of the one that took longest.
"""

import hmac
import time

from flask_hsmx_cluster.core.heartbeat.datagram import _HEADER, MAX_SIZE, MIN_SIZE

from ..target import Target
from .heartbeats import BEAT, KEY, TAGS, Heartbeats

_PASSES_S = (0.0, 0.001, 0.05, 0.1, 0.5, 3.0, 100.0, 1e6)
_MOST = MAX_SIZE - 32


class FuzzTarget(Target):
    name = "signed_datagram"
    longest = 1024
    words = (b"\0", b"\1", b"\2", b"\3", b"\xff" * 8, b"\xaa" * 16, b"\xbb" * 16)

    def seeds(self) -> list[bytes]:
        signed = Heartbeats().other.encode(BEAT, TAGS["sync"], 1.0)[:-32]
        body = signed[_HEADER.size :]
        encoded = bytes((0x03, len(body))) + body
        whole = bytes((0x0B, len(signed))) + signed
        return [encoded, encoded * 5, whole, encoded + whole, bytes((0x1D, len(body))) + body]

    def take(self, data: bytes) -> bool:
        of = Heartbeats()
        of.greet()
        self.handled_s = 0.0
        at = 0
        with of.clock():
            while at + 2 <= len(data):
                how = data[at]
                length = data[at + 1]
                chunk = data[at + 2 : at + 2 + length]
                at = at + 2 + length
                of.now += _PASSES_S[how & 7]
                tag = TAGS["ethernet" if how & 16 else "sync"]
                true = of.other.encode(BEAT, tag, of.now)[:-32]
                signed = chunk if how & 8 else true[: _HEADER.size] + chunk
                signed = signed[:_MOST].ljust(MIN_SIZE - 32, b"\0")
                message = signed + hmac.digest(KEY, signed, "sha256")
                frame = bytes(12) + b"\x88\xb5" + len(message).to_bytes(2, "big") + message
                began = time.thread_time()
                if how & 16:
                    of.receive_frame(frame)
                else:
                    of.hear(message)
                of.runtime.turn()
                self.handled_s = max(self.handled_s, time.thread_time() - began)
        return True
