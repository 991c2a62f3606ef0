"""The key with which both gateways sign settings, heartbeats and requests."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Key:
    """A cluster key.

    :param key_id: 1 to 255, named in every datagram and message.
    :param secret: 32 bytes, the same on both gateways; never shown.
    """

    key_id: int
    secret: bytes = field(repr=False)
