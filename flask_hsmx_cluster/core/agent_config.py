"""The agent's start-up configuration. It comes from the host's app, which the agent never loads."""

import logging
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated

from .database_probe import DEFAULT_PORT
from .values import OMIT_DEFAULT, JsonConfig, PortNumber, matches, one_of


@dataclass(frozen=True)
class AgentConfig(JsonConfig):
    """Configuration of one agent. :meth:`flask_hsmx_cluster.config.Config.load` has validated the values.

    :param state_dir: directory of the node store, the control socket and the lock.
    :param control_socket: path of the Unix socket on which the agent receives requests.
    :param firmware_version: the host's firmware version, as text.
    :param peer_path: URL path of the blueprint's peer endpoint, alike on both gateways.
    :param pair_path: URL path of the blueprint's pairing endpoint, alike on both gateways.
    :param http_port: TCP port on which this gateway's web app answers the peer.
    :param heartbeat_port: UDP port of heartbeats.
    :param allowed_uids: user ids that may use the control socket besides root and the agent's own.
    :param database_url: URL of the host's database, or None.
    :param node_name: the display name; the host name if empty.
    :param log_level: name of a :mod:`logging` level.
    :param scope: which tables are replicated, as JSON. Empty if nothing is replicated.
    :param conntrack: the path of conntrackd, or its bare name to search for it. Empty disables the sync of connections.
    :param passive_internet: the ``HOST:PORT`` that the passive gateway probes through the active gateway. Empty
        disables this internet route.
    :param synchronous: True makes commits wait for the passive gateway while replication works.
    :param services: the services and hooks that depend on the role, as JSON. Empty if there are none.
    :param pppd: path of the program that dials PPPoE connections.
    :param own_addresses: who sets this gateway's own IP addresses. The value is ``agent``, or ``host`` if the firmware
        sets them from the file ``own-addresses.json``.
    :param firewall: ``table`` makes the agent keep nftables rules that admit only the peer to the cluster's ports.
        ``off`` disables these rules.
    :param files: the replicated directories, as JSON. Empty if there are none.
    :param https: address and port of this gateway's own HTTPS server. Empty if not configured.
    :param arbiter: the third party that the gateways ask when they cannot reach each other, as JSON. Empty if there is
        none.
    :param language: the language of e-mails.
    :param dhcp_uplink: the port that gets its address by DHCP. Empty if there is none.
    :param unshared_tables: True if the app has tables, but nothing can be replicated, and the host has not meant that.
    """

    UNREADABLE = "The agent's configuration cannot be read"
    REMEDY = "Start the agent with `flask cluster agent`."
    refuses_unknown_keys = True

    state_dir: Annotated[str, matches("/.*")]
    control_socket: Annotated[str, matches("/.*")]
    firmware_version: str
    peer_path: str = "/network/cluster/peer"
    pair_path: str = "/network/cluster/pair"
    http_port: PortNumber = 80
    heartbeat_port: PortNumber = 5555
    allowed_uids: tuple[int, ...] = ()
    database_url: str | None = None
    node_name: str = ""
    log_level: Annotated[str, one_of(*logging.getLevelNamesMapping())] = "INFO"
    scope: str = ""
    synchronous: bool = True
    conntrack: str = ""
    passive_internet: str = ""
    services: str = ""
    pppd: str = "/usr/sbin/pppd"
    own_addresses: str = "agent"
    firewall: str = "off"
    files: str = ""
    https: str = ""
    arbiter: str = ""
    language: str = "en"
    dhcp_uplink: Annotated[str, OMIT_DEFAULT] = ""
    unshared_tables: Annotated[bool, OMIT_DEFAULT] = False

    def __post_init__(self) -> None:
        if not self.node_name:
            object.__setattr__(self, "node_name", socket.gethostname())

    @property
    def database_port(self) -> int:
        """The TCP port of this gateway's PostgreSQL."""
        from .database_address import parse_database_url  # imported late, because it loads SQLAlchemy

        with suppress(ValueError):
            return parse_database_url(self.database_url or "").port
        return DEFAULT_PORT
