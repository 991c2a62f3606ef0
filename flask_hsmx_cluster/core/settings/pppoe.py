"""PPPoE connections: they are dialled on the active gateway only. A part of the settings, like shared networks.

Both gateways store the passwords in the settings. Replies never contain them. In a request, an empty password means the
stored one.
"""

from dataclasses import dataclass, field
from typing import Annotated, Final

from ...errors import ConfigError
from ..values import printable, read
from .addressing import ENTRY_NAME, PORT_NAME

KEY: Final = "pppoe"
MAX_CONNECTIONS = 16
#: Lowest, usual and highest MTU, in bytes.
MTU = (576, 1492, 1500)
#: Maximum length of a user name, password or other text that is passed to pppd, in bytes.
MAX_TEXT_LENGTH = 200
_Text = Annotated[str, printable(MAX_TEXT_LENGTH)]


@dataclass(frozen=True)
class Connection:
    """A PPPoE connection.

    :param name: display name; also passed to pppd's scripts.
    :param port: name of the network port on both gateways.
    :param service: the PPPoE service name that the provider requires; empty accepts any service.
    :param concentrator: name of the access concentrator that may answer; empty: any.
    :param mtu: the maximum packet size, in bytes.
    :param default_route: whether the default route uses this connection.
    :param enabled: whether the connection is dialled.
    """

    refuses_unknown_keys = True

    name: _Text = ""
    port: _Text = ""
    user: _Text = ""
    password: _Text = field(default="", repr=False)
    service: _Text = ""
    concentrator: _Text = ""
    mtu: int = MTU[1]
    default_route: bool = True
    enabled: bool = True

    @classmethod
    def read(cls, row: object) -> Connection:
        """Return a connection that is safe to write into pppd's options file.

        :raises ConfigError: a value is invalid or unsafe. The message names the field, never its value.
        """
        try:
            connection = read(cls, row)
        except ValueError as error:
            raise ConfigError(f"A PPPoE connection is malformed: {error}.") from None
        if not ENTRY_NAME.fullmatch(connection.name):
            raise ConfigError("A PPPoE connection has an invalid name.")
        if not PORT_NAME.fullmatch(connection.port):
            raise ConfigError(f"{connection.name}: the interface name is invalid.")
        for key in ("user", "password", "service", "concentrator"):
            if len(getattr(connection, key).encode()) > MAX_TEXT_LENGTH:
                raise ConfigError(f"{connection.name}: the {key} is too long or contains unprintable characters.")
        if not MTU[0] <= connection.mtu <= MTU[2]:
            raise ConfigError(f"{connection.name}: the MTU must be from 576 to 1500.")
        return connection
