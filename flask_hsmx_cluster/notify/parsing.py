"""Reads a target as people type it, for pages, command line and REST.

What is not understood is left as it is, for :mod:`..settings.sections.notify` to refuse.
"""

import re
from contextlib import suppress
from ipaddress import IPv6Address

from ..core.settings.notify import MAX_URL_LENGTH
from ..core.values import Json
from ..settings.parsing import normalise_text
from ..settings.sections.notify import MAILBOX

#: Matches one recipient: ``"Any name" <address>``, ``Surname, Name <address>``, a ``(comment)``, or a bare address.
_RECIPIENT = re.compile(r"""(?:"[^"]*" ?|(?:[^\W\d](?:[\w' -]|\. )*,)?[^@<>,;"]*)<([^<>]+)>|\([^()@]*\)|([^ ,;<]+|<)""")
#: Outlook's ``Name [mailto:address]``.
_BRACKETED = re.compile(r"\[([^][@]*@[^][]*)\]")
_ENCLOSED = re.compile(r"""<(.*)>|"(.*)"|'(.*)'""")
_SYSLOG = re.compile(r"(?:(udp|tcp|syslog)(?:://|[: ](?![0-9]+$))|(@@?))?([^/]+)/?", re.IGNORECASE)
_TRANSPORT_LAST = re.compile(r"^([^/]+?)(?:/| \(?)(udp|tcp)\)?$", re.IGNORECASE)
_FINGERPRINT_LABEL = re.compile(r"^sha-?256(?: fingerprint)? ?[:=]?")
#: These syslog ports imply a transport other than UDP. TLS is listed only so that it can be refused.
_SYSLOG_TRANSPORTS = {"601": "tcp", "6514": "tls"}


def normalise_target(typed: Json) -> Json:
    """Normalise the entered values of a notification target. Values of a wrong type are left unchanged."""
    row = dict(typed)
    for key in ("kind", "security", "least"):
        if _is_string_within_length_limit(row.get(key)):
            row[key] = normalise_text(row[key]).lower()
    if _is_string_within_length_limit(row.get("address")):
        row["address"] = _normalise_address(_unquote(row["address"]), row)
    if _is_string_within_length_limit(row.get("sender")) and len(senders := parse_mailboxes(row["sender"])) == 1:
        row["sender"] = senders[0]
    if _is_string_within_length_limit(row.get("fingerprint")):
        row["fingerprint"] = re.sub("[: -]", "", _FINGERPRINT_LABEL.sub("", normalise_text(row["fingerprint"]).lower()))
    recipients = row.get("recipients")
    if _is_string_within_length_limit(recipients):
        row["recipients"] = parse_mailboxes(row["recipients"])
    elif isinstance(recipients, list) and all(map(_is_string_within_length_limit, recipients)):
        row["recipients"] = [address for text in recipients for address in parse_mailboxes(text)]
    return row


def parse_mailboxes(text: str) -> list[str]:
    """Return the bare addresses in a list such as ``Night desk <night@example.com>; it@example.com``."""
    if MAILBOX.fullmatch(text):
        return [text]
    text = re.sub("[“”„]", '"', _BRACKETED.sub(r"<\1>", normalise_text(text)))
    candidates = (enclosed or bare for enclosed, bare in _RECIPIENT.findall(text))
    return list(dict.fromkeys(re.sub("(?i)^mailto:", "", _unquote(word)) for word in candidates if word))


def _is_string_within_length_limit(value: object) -> bool:
    return isinstance(value, str) and len(value) <= MAX_URL_LENGTH


def _unquote(text: str) -> str:
    """Remove invisible characters, and the quotes or angle brackets around a text."""
    text = normalise_text(text)
    enclosed = _ENCLOSED.fullmatch(text)
    return "".join(enclosed.groups("")).strip() if enclosed else text


def _normalise_address(text: str, row: Json) -> str:
    match row.get("kind"):
        case "mail":
            scheme = "smtps" if row.get("security") == "tls" else "smtp"
            return _normalise_host_and_port(re.sub(f"(?i)^(?:smtp|{scheme})://", "", text).removesuffix("/"))
        case "webhook":
            url, sign, format_name = text.partition("#")
            scheme = "https://" if re.match(r"[\w-]+(\.[\w-]+)+(:443)?/", url) else ""
            return f"{scheme}{url}{sign}{format_name.lower()}"
        case "syslog":
            return _normalise_syslog_server(text)
    return text


def _normalise_syslog_server(text: str) -> str:
    if text.startswith("/"):
        return f"unix:{text}"
    parts = _SYSLOG.fullmatch(_TRANSPORT_LAST.sub(r"\2://\1", text))
    if parts is None or text.lower().startswith("unix:"):
        return text
    scheme, at_signs, server = parts.groups("")
    server = _normalise_host_and_port(server)
    port = re.search(":([0-9]+)$", server)
    if scheme.lower() in ("udp", "tcp"):
        return f"{scheme}://{server}"
    if at_signs == "@@":  # In rsyslog's notation, ``@@`` before the host means TCP.
        return f"tcp://{server}" if port else f"tcp://{server}:514"
    transport = _SYSLOG_TRANSPORTS.get(port[1], "udp") if port and not at_signs else "udp"
    return f"{transport}://{server}"


def _normalise_host_and_port(text: str) -> str:
    with suppress(ValueError):
        IPv6Address(text)
        return f"[{text}]"
    return re.sub(r"(?i)(?: ?: ?|,? port | )([0-9]+)$", r":\1", text)
