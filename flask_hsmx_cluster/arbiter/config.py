"""Configuration of the arbiter."""

from __future__ import annotations

import json
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Self
from urllib.parse import urlsplit

from ..errors import ConfigError, cause_of
from ..settings.values import read, write

#: Maximum number of etcd endpoints.
MOST_ENDPOINTS = 9


@dataclass(frozen=True)
class ArbiterConfig:
    """An etcd, and how it is reached from this gateway.

    :param endpoints: ``https://ADDRESS:PORT`` of its members.
    :param ca: CA certificate file, PEM.
    :param certificate: file with this gateway's certificate, PEM; ``key``: with the key to it.
    :param required: prefer an outage to two active gateways.
    """

    refuses_unknown_keys = True

    endpoints: tuple[str, ...]
    ca: str
    certificate: str
    key: str
    required: bool = False

    def to_json(self) -> str:
        return json.dumps(write(self))

    @classmethod
    def from_json(cls, text: str) -> Self:
        """Parse the output of :meth:`to_json`.

        :raises ConfigError: it is malformed.
        """
        try:
            config = read(cls, json.loads(text))
            for endpoint in config.endpoints:
                address_of(endpoint)
            return config
        except (ValueError, TypeError) as error:
            raise ConfigError(f"The arbiter's configuration is invalid: {cause_of(error):.100}") from None


def address_of(endpoint: str) -> tuple[str, int]:
    """Return address and port of ``https://ADDRESS:PORT``.

    :raises ValueError: it is something else.
    """
    parts = urlsplit(endpoint)
    host, port = parts.hostname or "", parts.port or 0
    ip_address(host)
    if parts.scheme != "https" or not port or endpoint != f"https://{parts.netloc}" or {"@", "%"} & set(endpoint):
        raise ValueError(endpoint)
    return host, port
