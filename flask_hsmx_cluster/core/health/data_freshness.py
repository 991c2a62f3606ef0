"""How fresh this gateway's data is. The heartbeat loop judges it, and the node store keeps it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class DataFreshness:
    """How up to date this gateway's data is, compared with the peer's.

    :param followed: the peer was the one that wrote last, as far as this one knows.
    :param behind: this gateway serves although the peer's data may be newer.
    :param in_step_at: wall time, ISO, at which this gateway last had all that the peer had; "" if not known.
    :param degraded_at: wall time, ISO, since when this gateway, active, confirms its writes alone; "" if it does not.
    """

    followed: bool = False
    behind: bool = False
    in_step_at: str = ""
    degraded_at: str = ""
