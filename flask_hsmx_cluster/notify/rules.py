"""Validation of notification targets, called by :mod:`flask_hsmx_cluster.settings.rules`."""

from __future__ import annotations

import re
from collections.abc import Iterator

from ..errors import Finding
from ..sentence import Sentence
from ..settings.model import Settings
from . import config
from .config import KEY, Target

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}")
#: An address between the angle brackets of a mail header. It has no character that could end the header.
MAILBOX = re.compile(r"[A-Za-z0-9.!#$%&'*+/=?^_`{|}~-]{1,64}@[A-Za-z0-9.-]{1,253}")
FINGERPRINT = re.compile(r"[0-9a-f]{64}")
_EXAMPLES = {
    "mail": "For example mail.example.com, or mail.example.com:587.",
    "webhook": "For example https://monitor.example.com/alarms.",
    "syslog": "For example udp://192.0.2.7:514, tcp://192.0.2.7:601 or unix:/dev/log.",
}


def check(settings: Settings) -> list[Finding]:
    """Check the targets. Their passwords may be masked."""
    return [
        finding
        for at, target in enumerate(settings.notify)
        for finding in (*_check_target(f"{KEY}.{at}", target), *_check_name(at, settings))
    ]


def check_passwords(settings: Settings) -> list[Finding]:
    """Check for missing passwords. Only the agent can: it knows the stored ones."""
    return [
        Finding("password", Sentence("The password for %(name)s is missing.", name=target.name),
                "Type it; also when server, user name, protection or fingerprint were changed.", f"{KEY}.{at}.password")
        for at, target in enumerate(settings.notify) if target.kind == "mail" and target.user and not target.password
    ]  # fmt: skip


def _check_name(at: int, settings: Settings) -> Iterator[Finding]:
    target, where = settings.notify[at], f"{KEY}.{at}.name"
    if not NAME.fullmatch(target.name):
        yield Finding("name", Sentence("%(name)s is no name for a notification target.", name=f"{target.name!r:.40}"),
                      "Use 1 to 32 letters, digits, dots, dashes and underscores.", where)
    elif any(other.name == target.name for other in settings.notify[:at]):
        yield Finding("duplicate", Sentence("There are two notification targets named %(name)s.", name=target.name),
                      "Choose another name.", where)  # fmt: skip


def _check_target(where: str, target: Target) -> Iterator[Finding]:
    if target.kind not in config.KINDS:
        yield Finding("kind", Sentence("%(kind)s is no kind of notification.", kind=f"{target.kind!r:.40}"),
                      "It is mail, webhook or syslog.", f"{where}.kind")  # fmt: skip
        return
    if target.security not in config.SECURITY:
        yield Finding("security", Sentence("%(security)s is no protection.", security=f"{target.security!r:.40}"),
                      "It is starttls, tls or none.", f"{where}.security")  # fmt: skip
        return
    if not _has_server(target):
        yield Finding("address",
                      Sentence("%(address)s cannot be used as the server of %(name)s.",
                               address=f"{target.address!r:.80}", name=target.name),
                      _EXAMPLES[target.kind], f"{where}.address")  # fmt: skip
    if target.fingerprint and not FINGERPRINT.fullmatch(target.fingerprint):
        yield Finding("fingerprint", "The fingerprint is not that of a certificate.",
                      "It is SHA-256: 64 hexadecimal digits. The test of the target shows the server's.",
                      f"{where}.fingerprint")  # fmt: skip
    if target.least not in config.SEVERITIES:
        yield Finding("least", Sentence("%(least)s is no severity.", least=f"{target.least!r:.40}"),
                      "It is info, warning or critical.", f"{where}.least")  # fmt: skip
    for key, (low, _usual, high) in (("repeat_min", config.REPEAT_MIN), ("remind_h", config.REMIND_H)):
        if not low <= getattr(target, key) <= high:
            yield Finding(key, Sentence("A whole number from %(low)s to %(high)s.", low=low, high=high), "Correct it.",
                          f"{where}.{key}")
    if target.kind == "mail":
        yield from _check_mail(where, target)


def _check_mail(where: str, target: Target) -> Iterator[Finding]:
    if not MAILBOX.fullmatch(target.sender):
        yield Finding("sender", Sentence("%(sender)s is no e-mail address.", sender=f"{target.sender!r:.80}"),
                      "For example gateway@example.com.", f"{where}.sender")  # fmt: skip
    if not target.recipients:
        yield Finding("recipients", Sentence("Nobody gets the mails of %(name)s.", name=target.name),
                      "Enter an e-mail address.", f"{where}.recipients")  # fmt: skip
    for recipient in target.recipients:
        if not MAILBOX.fullmatch(recipient):
            yield Finding("recipients", Sentence("%(recipient)s is no e-mail address.", recipient=f"{recipient!r:.80}"),
                          "For example night@example.com; several are separated by commas.",
                          f"{where}.recipients")  # fmt: skip
    if target.user and target.security == "none":
        yield Finding("security", "The password would cross the network for everybody to read.",
                      "Choose STARTTLS or TLS, or leave the user name empty.", f"{where}.security")


def _has_server(target: Target) -> bool:
    try:
        {"mail": config.mail_server, "webhook": config.webhook, "syslog": config.syslog_server}[target.kind](target)
    except ValueError:
        return False
    return True
