"""Validation of PPPoE connections, called by :mod:`flask_hsmx_cluster.settings.rules`."""

from collections.abc import Iterator

from ...core.i18n.sentence import Sentence
from ...core.settings.addressing import ENTRY_NAME, PORT_NAME
from ...core.settings.model import Settings
from ...core.settings.pppoe import KEY, MAX_TEXT_LENGTH, MTU, Connection
from ...errors import Finding
from ..ports import KnownPorts

_LABELS = {
    "user": Sentence("User name"),
    "password": Sentence("Password"),
    "service": Sentence("Service name"),
    "concentrator": Sentence("Access concentrator"),
}


def check(settings: Settings, known: KnownPorts) -> list[Finding]:
    """Validate the PPPoE connections. Their passwords may be masked.

    :param known: the known network ports of each gateway, by node id and then by port name.
    """
    return [
        finding
        for at, connection in enumerate(settings.pppoe)
        for finding in (
            *_check_connection(f"{KEY}.{at}", connection),
            *_check_against_other_connections(at, settings),
            *_check_port(at, settings, known),
        )
    ]


def check_passwords(settings: Settings) -> list[Finding]:
    """Return a finding for each missing password. Only the agent knows the stored passwords and can check this."""
    return [
        Finding(
            "password",
            Sentence("The password for %(name)s is missing.", name=connection.name),
            Sentence("Enter it. It is required again after a change of name, interface or user name."),
            f"{KEY}.{at}.password",
        )
        for at, connection in enumerate(settings.pppoe)
        if not connection.password
    ]


def _check_connection(where: str, connection: Connection) -> Iterator[Finding]:
    if not ENTRY_NAME.fullmatch(connection.name):
        yield Finding(
            "name",
            Sentence("%(name)s is not a valid connection name.", name=f"{connection.name!r:.40}"),
            Sentence("Use 1 to 32 letters, digits, dots, dashes and underscores."),
            f"{where}.name",
        )
    if not PORT_NAME.fullmatch(connection.port):
        yield Finding(
            "port_missing",
            Sentence("%(name)s has no interface.", name=connection.name),
            Sentence("Choose an interface."),
            f"{where}.port",
        )
    if not connection.user:
        yield Finding(
            "user",
            Sentence("%(name)s has no user name.", name=connection.name),
            Sentence("Enter the user name from your provider."),
            f"{where}.user",
        )
    for key, label in _LABELS.items():
        value = getattr(connection, key)
        if len(value.encode()) > MAX_TEXT_LENGTH or not value.isprintable():
            yield Finding(
                "words",
                Sentence(
                    "%(field)s of %(name)s: longer than %(limit)s bytes, or contains unprintable characters.",
                    field=label,
                    name=connection.name,
                    limit=MAX_TEXT_LENGTH,
                ),
                Sentence("Correct it."),
                f"{where}.{key}",
            )
    low, _usual, high = MTU
    if not low <= connection.mtu <= high:
        yield Finding(
            "mtu",
            Sentence("The MTU must be from %(low)s to %(high)s.", low=low, high=high),
            Sentence("The usual value is 1492."),
            f"{where}.mtu",
        )


def _check_against_other_connections(at: int, settings: Settings) -> Iterator[Finding]:
    connection = settings.pppoe[at]
    for other in settings.pppoe[:at]:
        if other.name == connection.name:
            yield Finding(
                "duplicate",
                Sentence("There are two connections named %(name)s.", name=connection.name),
                Sentence("Choose another name."),
                f"{KEY}.{at}.name",
            )
        elif connection.default_route and other.default_route and connection.enabled and other.enabled:
            yield Finding(
                "default_route",
                Sentence(
                    "%(name)s and %(connection)s both set the default route.",
                    name=other.name,
                    connection=connection.name,
                ),
                Sentence("Enable the default route for only one of them."),
                f"{KEY}.{at}.default_route",
            )


def _check_port(at: int, settings: Settings, known: KnownPorts) -> Iterator[Finding]:
    connection = settings.pppoe[at]
    if not PORT_NAME.fullmatch(connection.port):
        return
    lacking = [
        settings.node_names.get(node) or Sentence("The other gateway")
        for node, ports in known.items()
        if connection.port not in ports
    ]
    if lacking:
        if len(lacking) > 1:
            text = Sentence(
                "Neither gateway has an interface %(port)s, so %(name)s would not be dialled.",
                port=connection.port,
                name=connection.name,
            )
        else:
            text = Sentence(
                "%(gateway)s has no interface %(port)s, so %(name)s would not be dialled while it is active.",
                gateway=lacking[0],
                port=connection.port,
                name=connection.name,
            )
        yield Finding(
            "port_missing",
            text,
            Sentence("Interface names must be the same on both gateways. Create the interface, or choose another one."),
            f"{KEY}.{at}.port",
            blocking=len(lacking) == len(settings.nodes),
        )
    cables = {end.port for link in settings.links if link.kind != "service" for end in link.ends.values()}
    if connection.port in cables:
        yield Finding(
            "on_cable",
            Sentence(
                "%(name)s is on %(port)s, which is the sync link or the backup link.",
                name=connection.name,
                port=connection.port,
            ),
            Sentence("Choose the interface that the provider's line is connected to."),
            f"{KEY}.{at}.port",
            blocking=False,
        )
