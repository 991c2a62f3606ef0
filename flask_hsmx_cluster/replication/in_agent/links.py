"""Chooses the network link that carries replication: the sync link, or the backup link while that is down."""

from collections.abc import Mapping, Sequence

from ...core.settings.model import Settings

#: A link must have worked this long before replication returns to it, in seconds.
LINK_RECOVERY_DELAY_S = 10.0
#: Seconds for which the peer may still connect from its former addresses.
#: The peer's database switches addresses late, and an interrupted session takes 5 s to reconnect.
FORMER_ADDRESS_MAX_AGE_S = 30.0


def list_link_addresses(settings: Settings, node_id: str) -> list[str]:
    """Return a gateway's addresses on the links that carry data, sync first."""
    links = [link for kind in ("sync", "backup") for link in settings.links if link.kind == kind]
    return [str(link.ends[node_id].address.ip) for link in links if node_id in link.ends]


class DataLinkSelector:
    """Chooses the best link that carries heartbeats, and returns to a better link once it is stable."""

    def __init__(self) -> None:
        self._down_at: dict[str, float] = {}
        self._peer_id = ""
        self._last_used_at: dict[str, float] = {}

    def former_addresses(self, peer: str, addresses: Sequence[str], pending: Sequence[str], now: float) -> list[str]:
        """Return the peer's previous addresses, from which it may still connect.

        :param peer: the peer's node id.
        :param addresses: the peer's addresses according to this gateway's settings.
        :param pending: the addresses that the peer still uses while the links are being changed.
        :param now: the current time, in seconds on the boot clock.
        """
        if peer != self._peer_id:
            self._peer_id = peer
            self._last_used_at = {}
        self._last_used_at |= dict.fromkeys((*addresses, *pending), now)
        return [
            address
            for address, at in self._last_used_at.items()
            if address not in addresses and now - at < FORMER_ADDRESS_MAX_AGE_S
        ]

    def order(self, addresses: Sequence[str], states: Mapping[str, str], now: float) -> list[str]:
        """Return the peer's addresses in the order in which database connections try them.

        :param addresses: the peer's addresses, beginning with the one on the best link.
        :param states: the heartbeat state of each address: ``up``, ``down`` or ``unknown``.
        :param now: the current time, in seconds on the boot clock.
        """
        for address, state in states.items():
            if state == "down":
                self._down_at[address] = now
        down = [
            address for address in addresses if now - self._down_at.get(address, float("-inf")) < LINK_RECOVERY_DELAY_S
        ]
        return sorted(addresses, key=lambda address: address in down)
