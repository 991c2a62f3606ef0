"""The gateway's address to which the present request was sent."""

import struct
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from flask import request

from ..values import Address

#: The kernel's lists of TCP connections.
TCP_TABLES = (Path("/proc/self/net/tcp"), Path("/proc/self/net/tcp6"))
_ESTABLISHED = "01"


def list_request_target_addresses() -> list[Address]:
    """Return the IP addresses that the request was sent to, according to its Host header and its socket."""
    return [address for address in (_parse_host_header(), _get_socket_address()) if address]


def list_connected_addresses() -> set[str]:
    """Return the local addresses that the client is connected to, even through a hostname, a proxy or a port forward.

    Behind a proxy, they come from the kernel's connection table. That table may be long: don't read it for each page.
    """
    addresses = list_request_target_addresses()
    host = _parse_host_header()
    if (host is None or host != _get_socket_address()) and (caller := _get_client_address()):
        connected = [local for local, remote in _list_connections() if remote == caller]
        addresses += [] if host in connected else connected
    return {str(address) for address in addresses if not address.is_loopback}


def is_forwarded_to(address: str) -> bool:
    """Return whether a client that is connected to this address has asked for another IP address."""
    return str(_parse_host_header() or address) != address


def _parse_host_header() -> Address | None:
    host = request.host
    if host.startswith("["):
        return parse_address(host[1:].partition("]")[0])
    return parse_address(host.partition(":")[0])


def _get_socket_address() -> Address | None:
    connection = request.environ.get("gunicorn.socket") or request.environ.get("werkzeug.socket")
    try:
        return parse_address(connection.getsockname()[0]) if connection is not None else None
    except OSError, AttributeError, IndexError, TypeError:
        return None


def _get_client_address() -> Address | None:
    """Return the client's address, from the proxy's header if the app has no ``ProxyFix``."""
    addresses = map(parse_address, (request.remote_addr or "", *reversed(request.access_route)))
    return next((address for address in addresses if address and not address.is_loopback), None)


def _list_connections() -> Iterator[tuple[Address, Address]]:
    """Yield the local and the remote address of each established TCP connection."""
    for table in TCP_TABLES:
        with suppress(OSError), table.open() as lines:
            for line in lines:
                _number, local, remote, state, *_rest = line.split()
                if state == _ESTABLISHED:
                    yield _decode_proc_net_address(local), _decode_proc_net_address(remote)


def _decode_proc_net_address(endpoint: str) -> Address:
    """Return the address of an endpoint, which the kernel prints as 32-bit words in the machine's byte order."""
    packed = bytes.fromhex(endpoint.partition(":")[0])
    return _unmap_ipv4(ip_address(b"".join(struct.pack("=I", *word) for word in struct.iter_unpack(">I", packed))))


def parse_address(text: str) -> Address | None:
    """Parse an IP address; return None if the text is invalid."""
    try:
        return _unmap_ipv4(ip_address(text))
    except ValueError:
        return None


def _unmap_ipv4(address: Address) -> Address:
    return getattr(address, "ipv4_mapped", None) or address
