"""Syslog (RFC 5424) over UDP (RFC 5426), TCP (RFC 6587, octet counting) or a Unix socket.

``/dev/log`` gets the format of syslog(3), the only one that journald and rsyslog parse there.
"""

import os
import socket
from contextlib import suppress
from datetime import datetime

from ..core.i18n.sentence import Sentence
from ..core.settings.notify import Target, parse_syslog_server
from ..errors import cause_of
from . import message
from .delivery import SOCKET_TIMEOUT_S, DeliveryFailed, failure
from .message import Message, Notice

#: The syslog facility *daemon* (3), multiplied by 8 as the priority field requires.
_FACILITY = 3 * 8
_SEVERITY = {"critical": 2, "warning": 4, "info": 6}
#: The local log socket, possibly a symlink.
LOCAL_LOG = "/dev/log"
#: Maximum message size, in bytes (RFC 5424, section 6.1).
MAX_SIZE = 2048


def send(target: Target, message: Message) -> str:
    """Send each notice of a message, and return the result as a sentence.

    :raises DeliveryFailed: it could not be sent.
    """
    transport, host, port = parse_syslog_server(target)
    local = transport == "unix" and os.path.realpath(host) == os.path.realpath(LOCAL_LOG)
    lines = [
        format_for_local_syslog(notice) if local else format_rfc5424(notice, message.gateway) for notice in message.news
    ]
    try:
        if transport == "unix":
            _send_to_unix_socket(host, lines)
            return Sentence("%(host)s accepted the message.", host=host)
        kind = socket.SOCK_DGRAM if transport == "udp" else socket.SOCK_STREAM
        with _connect(host, port, kind) as connection:
            for line in lines:
                connection.sendall(line if transport == "udp" else b"%d %s" % (len(line), line))
            if transport == "tcp":
                connection.shutdown(socket.SHUT_WR)
                return Sentence("%(host)s accepted the message.", host=host)
            connection.settimeout(0.2)
            with suppress(TimeoutError):
                connection.recv(1)  # No reply is expected. Reading only reveals an ICMP "port unreachable" error.
    except OSError as error:
        raise failure(error, host, port) from None
    return Sentence("The message was sent. UDP does not confirm delivery, so check the receiver.")


def format_rfc5424(notice: Notice, gateway: str) -> bytes:
    """Format a notice as in RFC 5424."""
    at = _format_header_field(notice.at, 32)
    host = _format_header_field(gateway, 255)
    key = _format_header_field(notice.key, 32)
    head = f"<{_compute_priority(notice)}>1 {at} {host} hsmx-cluster {os.getpid()} {key} - "
    return _truncate(f"{head}\ufeff{message.format_log_line(notice)}")


def format_for_local_syslog(notice: Notice) -> bytes:
    """Format a notice like syslog(3), in local time."""
    try:
        at = datetime.fromisoformat(notice.at).astimezone()
    except ValueError, OverflowError:  # an invalid time from the peer
        at = datetime.now()
    moment = at.ctime()[4:19]  # such as "Jan  2 03:04:05", in every locale
    return _truncate(
        f"<{_compute_priority(notice)}>{moment} hsmx-cluster[{os.getpid()}]: {message.format_log_line(notice)}"
    )


def _compute_priority(notice: Notice) -> int:
    return _FACILITY + (_SEVERITY["info"] if notice.kind == "over" else _SEVERITY[notice.severity])


def _truncate(text: str) -> bytes:
    return text.encode()[:MAX_SIZE].decode(errors="ignore").encode()


def _format_header_field(text: str, max_length: int) -> str:
    return "".join(char if "!" <= char <= "~" else "_" for char in text)[:max_length] or "-"


def _connect(host: str, port: int, kind: socket.SocketKind) -> socket.socket:
    problem: OSError = OSError("no address")
    for family, _kind, _protocol, _name, address in socket.getaddrinfo(host, port, type=kind):
        connection = socket.socket(family, kind)
        connection.settimeout(SOCKET_TIMEOUT_S)
        try:
            connection.connect(address)
            return connection
        except OSError as error:
            connection.close()
            problem = error
    raise problem


def _send_to_unix_socket(path: str, lines: list[bytes]) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
        connection.settimeout(SOCKET_TIMEOUT_S)
        try:
            connection.connect(path)
        except (ConnectionRefusedError, PermissionError) as error:
            raise DeliveryFailed(
                Sentence("%(path)s accepts no messages: %(why)s.", path=path, why=cause_of(error)),
                Sentence("Check that a syslog daemon is running."),
            ) from None
        for line in lines:
            connection.sendall(line)
