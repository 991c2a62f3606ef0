"""Where the portal is, and whom it talks to: ``FIRMWARE_PORTAL``, as JSON."""

import json
import os
from dataclasses import dataclass
from typing import Any, Self

import psycopg


@dataclass(frozen=True)
class Site:
    """The portal's configuration.

    :param port: the guests' network port; ``address`` is the shared address there.
    :param pool: the first and last address for guests, with a comma between.
    :param leases: the DHCP server's file, in a directory that both gateways have.
    :param resolver: the provider's DNS server.
    :param probe_name: a name that guests must be able to look up; ``probe_host``: an ``address:port`` they must reach.
    :param radius: the accounting server's address; it is told every ``interim_s`` seconds.
    :param socket: where the gate is asked to refresh.
    """

    port: str
    address: str
    pool: str
    leases: str
    resolver: str
    probe_name: str
    probe_host: str
    radius: str
    secret: str
    interim_s: float
    socket: str

    @classmethod
    def read(cls, text: str = "") -> Self:
        return cls(**json.loads(text or os.environ["FIRMWARE_PORTAL"]))


def connect_database() -> psycopg.Connection[Any]:
    """Connect to the firmware's database."""
    return psycopg.connect(os.environ["SQLALCHEMY_DATABASE_URI"].replace("+psycopg", "", 1), autocommit=True)
