"""The settings of a PPPoE connection. Both gateways sign them, so their type is defined in the core."""

from ..core.settings.pppoe import Connection

__all__ = ["Connection"]
