"""Configuration of the arbiter."""

from dataclasses import dataclass
from ipaddress import ip_address
from urllib.parse import urlsplit

from ..core.values import JsonConfig

#: Maximum number of etcd endpoints.
MAX_ENDPOINTS = 9


@dataclass(frozen=True)
class ArbiterConfig(JsonConfig):
    """How this gateway connects to the etcd cluster that serves as the arbiter.

    :param endpoints: the URL of each etcd member, in the form ``https://ADDRESS:PORT``.
    :param ca: the path of the CA certificate, in PEM format.
    :param certificate: the path of this gateway's certificate, in PEM format.
    :param key: the path of this gateway's private key.
    :param required: whether to accept an outage rather than risk two active gateways.
    """

    UNREADABLE = "The arbiter's configuration is invalid"
    refuses_unknown_keys = True

    endpoints: tuple[str, ...]
    ca: str
    certificate: str
    key: str
    required: bool = False

    def _validate(self) -> None:
        for endpoint in self.endpoints:
            parse_endpoint(endpoint)


def parse_endpoint(endpoint: str) -> tuple[str, int]:
    """Return address and port of ``https://ADDRESS:PORT``.

    :raises ValueError: the text has another form.
    """
    parts = urlsplit(endpoint)
    host = parts.hostname or ""
    port = parts.port or 0
    ip_address(host)
    if parts.scheme != "https" or not port or endpoint != f"https://{parts.netloc}" or {"@", "%"} & set(endpoint):
        raise ValueError(endpoint)
    return host, port
