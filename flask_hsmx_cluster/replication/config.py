"""The replicator's configuration, and its credentials for PostgreSQL."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass, field
from pathlib import Path

from ..errors import ConfigError
from ..linux import file_io
from ..settings.values import Json, read, write
from .scope import Scope

#: Largest file of credentials, bytes.
MAX_CREDENTIALS = 64 * 1024


@dataclass(frozen=True)
class PeerDatabase:
    """The other gateway's database.

    :param addresses: its link addresses, the sync link's first.
    :param former: addresses that it had a moment ago: it is let in from these, too.
    :param own_password: with which it logs in here; ``password``: with which we log in there.
    :param certificate: its server's certificate, PEM; "" as long as it has not told.
    :param system: its server's system identifier; "" as long as it has not told.
    """

    node_id: str
    addresses: tuple[str, ...]
    port: int
    database: str
    certificate: str
    system: str
    password: str = field(repr=False)
    own_password: str = field(repr=False)
    name: str = "the other gateway"
    former: tuple[str, ...] = ()


@dataclass(frozen=True)
class ReplicatorConfig:
    """What the replicator is told once, and again when it changes.

    :param dsn: connection string of the agent's role, over the local socket.
    :param peer: None while this gateway is alone in its cluster.
    :param scope: as the host declares it; in force is what of it the host has made already.
    :param synchronous: commits are to wait for the other gateway while it keeps up.
    :param listen: this gateway's own addresses on the links, at which the other one looks for its server.
    """

    dsn: str = field(repr=False)
    node_id: str
    peer: PeerDatabase | None
    scope: Scope = field(repr=False)
    name: str = "this gateway"
    synchronous: bool = True
    listen: tuple[str, ...] = ()

    @property
    def peer_id(self) -> str:
        return self.peer.node_id if self.peer else ""


def setup_from(arguments: Json) -> ReplicatorConfig:
    """Return a set-up from what the agent sends."""
    return ReplicatorConfig(
        dsn=arguments["dsn"],
        node_id=arguments["node_id"],
        peer=read(PeerDatabase | None, arguments["peer"]),
        scope=Scope.from_json(arguments.get("declared") or arguments["scope"]),
        name=arguments["name"],
        synchronous=arguments["synchronous"],
        listen=tuple(arguments.get("listen", ())),  # an agent of version 0.1 does not tell it
    )


# What ``flask cluster database prepare`` leaves for the agent: how to log in to this gateway's own database.


@dataclass(frozen=True)
class Credentials:
    """What the replicator needs to use this gateway's database.

    :param dsn: libpq's connection string of the role ``hsmx_cluster_agent``, with its password.
    :param certificate: the server's certificate, PEM, for the other gateway to pin.
    """

    refuses_unknown_keys = True

    dsn: str = field(repr=False)
    certificate: str

    @classmethod
    def load(cls, path: Path) -> Credentials | None:
        """Return what :meth:`save` wrote, None if there is nothing.

        :raises ConfigError: the file cannot be read.
        """
        try:
            with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC), "rb") as file:
                return read(cls, json.loads(file.read(MAX_CREDENTIALS)))
        except FileNotFoundError:
            return None
        except (OSError, ValueError, RecursionError) as error:
            raise ConfigError(f"{path} cannot be read: {error}", "Remove it, and prepare the database again.") from None

    def save(self, path: Path) -> None:
        """Write a file that only the owner of its directory may read.

        :raises ConfigError: the present user may not.
        """
        try:
            directory = path.parent.stat()
            owner, group = (directory.st_uid, directory.st_gid) if os.geteuid() == 0 else (-1, -1)
            file_io.write(path, json.dumps(write(self)), owner=owner, group=group)
        except OSError as error:
            raise ConfigError(f"{path} cannot be written: {error.strerror}",
                              "Prepare the database as root, or name another file.") from None
