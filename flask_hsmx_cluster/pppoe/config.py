"""The settings of a PPPoE connection. Both gateways sign them, so their type is defined in the core."""

from ..core.settings.pppoe import KEY as KEY
from ..core.settings.pppoe import LONGEST as LONGEST
from ..core.settings.pppoe import MAX_CONNECTIONS as MAX_CONNECTIONS
from ..core.settings.pppoe import MTU as MTU
from ..core.settings.pppoe import Connection

__all__ = ["Connection"]
