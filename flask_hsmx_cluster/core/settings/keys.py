"""The key with which both gateways sign settings, heartbeats and requests."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Key:
    """A secret key that both gateways use to sign their messages.

    :param key_id: the key's number, 1 to 255. Every datagram and message includes this number.
    :param secret: 32 bytes, the same on both gateways; never shown.
    """

    key_id: int
    secret: bytes = field(repr=False)
