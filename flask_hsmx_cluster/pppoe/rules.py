"""Validation of PPPoE connections, called by :mod:`flask_hsmx_cluster.settings.rules`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from ..errors import Finding
from ..sentence import Sentence
from ..settings.addressing import PORT_NAME, Port
from ..settings.model import Settings
from .config import KEY, LONGEST, MTU, Connection

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}")


def check(settings: Settings, known: Mapping[str, Mapping[str, Port]]) -> list[Finding]:
    """Check the connections. Their passwords may be masked.

    :param known: ports by name, by node id, as far as they are known.
    """
    return [
        finding
        for at, connection in enumerate(settings.pppoe)
        for finding in (*_check_connection(f"{KEY}.{at}", connection), *_check_others(at, settings),
                        *_check_port(at, settings, known))
    ]


def check_passwords(settings: Settings) -> list[Finding]:
    """Check for missing passwords. Only the agent can: it knows the stored ones."""
    return [
        Finding("password", Sentence("The password of %(name)s is missing.", name=connection.name),
                "Type it; also when name, port or user name were changed.", f"{KEY}.{at}.password")
        for at, connection in enumerate(settings.pppoe) if not connection.password
    ]  # fmt: skip


def _check_connection(where: str, connection: Connection) -> Iterator[Finding]:
    if not NAME.fullmatch(connection.name):
        yield Finding("name", Sentence("%(name)s is no name for a connection.", name=f"{connection.name!r:.40}"),
                      "Use 1 to 32 letters, digits, dots, dashes and underscores.", f"{where}.name")
    if not PORT_NAME.fullmatch(connection.port):
        yield Finding("port_missing", Sentence("%(name)s is on no network port.", name=connection.name),
                      "Choose a port.", f"{where}.port")
    if not connection.user:
        yield Finding("user", Sentence("%(name)s has no user name.", name=connection.name), "Enter the provider's.",
                      f"{where}.user")
    for key in ("user", "password", "service", "concentrator"):
        value = getattr(connection, key)
        if len(value.encode()) > LONGEST or not value.isprintable():
            yield Finding("words",
                          Sentence("The %(key)s of %(name)s is longer than %(limit)s bytes, or has signs in it that "
                                   "cannot be printed.", key=key, name=connection.name, limit=LONGEST),
                          "Correct it.", f"{where}.{key}")
    low, _usual, high = MTU
    if not low <= connection.mtu <= high:
        yield Finding("mtu", Sentence("The MTU is a number from %(low)s to %(high)s.", low=low, high=high),
                      "1492 is usual.", f"{where}.mtu")


def _check_others(at: int, settings: Settings) -> Iterator[Finding]:
    connection = settings.pppoe[at]
    for other in settings.pppoe[:at]:
        if other.name == connection.name:
            yield Finding("duplicate", Sentence("There are two connections named %(name)s.", name=connection.name),
                          "Choose another name.", f"{KEY}.{at}.name")
        elif connection.default_route and other.default_route and connection.enabled and other.enabled:
            yield Finding("default_route",
                          Sentence("%(name)s and %(connection)s both want the default route.",
                                   name=other.name, connection=connection.name),
                          "Leave it to one of them.", f"{KEY}.{at}.default_route")


def _check_port(at: int, settings: Settings, known: Mapping[str, Mapping[str, Port]]) -> Iterator[Finding]:
    connection, names = settings.pppoe[at], {node.node_id: node.name for node in settings.nodes}
    if not PORT_NAME.fullmatch(connection.port):
        return
    lacking = [names.get(node, "The other gateway") for node, ports in known.items() if connection.port not in ports]
    if lacking:
        yield Finding("port_missing",
                      Sentence("%(lacking)s %(value)s no network port %(port)s: %(name)s would not be dialled while "
                               "%(join)s is active.", lacking=" and ".join(lacking),
                               value="have" if len(lacking) > 1 else "has", port=connection.port, name=connection.name,
                               join=" or ".join(lacking)),
                      "Port names must be the same on both gateways. Make the port there, or choose another one.",
                      f"{KEY}.{at}.port", blocking=len(lacking) == len(settings.nodes))
    cables = {end.port for link in settings.links if link.kind != "service" for end in link.ends.values()}
    if connection.port in cables:
        yield Finding("on_cable",
                      Sentence("%(name)s is on %(port)s, the cable between the two gateways.",
                               name=connection.name, port=connection.port),
                      "Choose the port to which the provider's line is connected.", f"{KEY}.{at}.port", blocking=False)
