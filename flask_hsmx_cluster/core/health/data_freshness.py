"""How fresh this gateway's data is. The heartbeat loop judges it, and the node store keeps it."""

from dataclasses import dataclass


@dataclass(frozen=True)
class DataFreshness:
    """How up to date this gateway's data is, compared with the peer's.

    :param followed: True if, as far as this gateway knows, the peer made the latest writes.
    :param behind: True if this gateway is active although the peer's data may be newer.
    :param in_step_at: when this gateway last had all of the peer's data, in ISO 8601. Empty if unknown.
    :param degraded_at: since when this active gateway serves without a standby that has its writes, in ISO 8601. Empty
        while it has one.
    :param lacks_copy: True from a join until the end of the first copy.
    :param awaits_reboot: True if the peer was stopped cleanly with writes that this gateway may lack.
    """

    followed: bool = False
    behind: bool = False
    in_step_at: str = ""
    degraded_at: str = ""
    lacks_copy: bool = False
    awaits_reboot: bool = False


JUST_JOINED = DataFreshness(followed=True, behind=True, lacks_copy=True)
