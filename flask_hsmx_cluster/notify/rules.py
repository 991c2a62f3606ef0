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
    "mail": Sentence("For example mail.example.com or mail.example.com:587."),
    "webhook": Sentence("For example https://monitor.example.com/alarms."),
    "syslog": Sentence("For example udp://192.0.2.7:514, tcp://192.0.2.7:601 or unix:/dev/log."),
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
        Finding(
            "password",
            Sentence("The password for %(name)s is missing.", name=target.name),
            Sentence("Enter it. It is required again after a change of server, user name, encryption or fingerprint."),
            f"{KEY}.{at}.password",
        )
        for at, target in enumerate(settings.notify)
        if target.kind == "mail" and target.user and not target.password
    ]


def _check_name(at: int, settings: Settings) -> Iterator[Finding]:
    target, where = settings.notify[at], f"{KEY}.{at}.name"
    if not NAME.fullmatch(target.name):
        yield Finding(
            "name",
            Sentence("%(name)s is not a valid name for a notification target.", name=f"{target.name!r:.40}"),
            Sentence("Use 1 to 32 letters, digits, dots, dashes and underscores."),
            where,
        )
    elif any(other.name == target.name for other in settings.notify[:at]):
        yield Finding(
            "duplicate",
            Sentence("There are two notification targets named %(name)s.", name=target.name),
            Sentence("Choose another name."),
            where,
        )


def _check_target(where: str, target: Target) -> Iterator[Finding]:
    if target.kind not in config.KINDS:
        yield Finding(
            "kind",
            Sentence("%(kind)s is not a kind of notification target.", kind=f"{target.kind!r:.40}"),
            Sentence("Use mail, webhook or syslog."),
            f"{where}.kind",
        )
        return
    if target.security not in config.SECURITY:
        yield Finding(
            "security",
            Sentence("%(security)s is not a valid encryption setting.", security=f"{target.security!r:.40}"),
            Sentence("Use starttls, tls or none."),
            f"{where}.security",
        )
        return
    if not _has_server(target):
        yield Finding(
            "address",
            Sentence(
                "%(address)s is not a valid server address for %(name)s.",
                address=f"{target.address!r:.80}",
                name=target.name,
            ),
            _EXAMPLES[target.kind],
            f"{where}.address",
        )
    if target.fingerprint and not FINGERPRINT.fullmatch(target.fingerprint):
        yield Finding(
            "fingerprint",
            Sentence("The fingerprint is invalid."),
            Sentence(
                "Enter the 64 hexadecimal digits of a SHA-256 fingerprint. Testing the target shows "
                "the server's fingerprint."
            ),
            f"{where}.fingerprint",
        )
    if target.least not in config.SEVERITIES:
        yield Finding(
            "least",
            Sentence("%(least)s is not a valid severity.", least=f"{target.least!r:.40}"),
            Sentence("Use info, warning or critical."),
            f"{where}.least",
        )
    for key, (low, _usual, high) in (("repeat_min", config.REPEAT_MIN), ("remind_h", config.REMIND_H)):
        if not low <= getattr(target, key) <= high:
            yield Finding(
                key,
                Sentence("The value must be a whole number from %(low)s to %(high)s.", low=low, high=high),
                Sentence("Correct it."),
                f"{where}.{key}",
            )
    if target.kind == "mail":
        yield from _check_mail(where, target)


def _check_mail(where: str, target: Target) -> Iterator[Finding]:
    if not MAILBOX.fullmatch(target.sender):
        yield Finding(
            "sender",
            Sentence("%(sender)s is not a valid e-mail address.", sender=f"{target.sender!r:.80}"),
            Sentence("For example gateway@example.com."),
            f"{where}.sender",
        )
    if not target.recipients:
        yield Finding(
            "recipients",
            Sentence("%(name)s has no recipients.", name=target.name),
            Sentence("Enter an e-mail address."),
            f"{where}.recipients",
        )
    for recipient in target.recipients:
        if not MAILBOX.fullmatch(recipient):
            yield Finding(
                "recipients",
                Sentence("%(recipient)s is not a valid e-mail address.", recipient=f"{recipient!r:.80}"),
                Sentence("For example night@example.com. Separate several addresses with commas."),
                f"{where}.recipients",
            )
    if target.user and target.security == "none":
        yield Finding(
            "security",
            Sentence("The password would be sent unencrypted."),
            Sentence("Choose STARTTLS or TLS, or leave the user name empty."),
            f"{where}.security",
        )


def _has_server(target: Target) -> bool:
    try:
        {"mail": config.mail_server, "webhook": config.webhook, "syslog": config.syslog_server}[target.kind](target)
    except ValueError:
        return False
    return True
