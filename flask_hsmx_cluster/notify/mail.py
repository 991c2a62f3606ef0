"""E-mail, by SMTP."""

from __future__ import annotations

import base64
import fcntl
import re
import smtplib
import socket
import ssl
import sys
import termios
from contextlib import closing, suppress
from datetime import datetime
from email.message import EmailMessage
from email.utils import formatdate

from ..sentence import Sentence, joined
from ..settings.redaction import secrets_in
from ..translations.catalog import Translator
from .config import Target, mail_server
from .delivery import ANSWER_S, CHECK_PORT, STEP_S, DeliveryFailed, PartlyDelivered, connect_verified, excerpt, failure
from .message import Layout, Message, Notice

#: The EHLO name. By default, smtplib would block on a DNS lookup of the host name.
HELLO = "[127.0.0.1]"
#: Maximum size of the TLS alert that answers a disconnect, bytes. It is never acknowledged, but is not mail content.
MAX_ALERT = 85

#: SMTP code and text by recipient.
Refusals = dict[str, tuple[int, bytes]]


def send(target: Target, message: Message) -> str:
    """Send a message and return the result as a sentence.

    :raises DeliveryFailed: it was not accepted.
    :raises PartlyDelivered: some recipients were refused, or the server did not confirm the mail.
    """
    host, port = mail_server(target)
    mail = written(target, message)
    try:
        with closing(_connected(target, host, port)) as server:
            if target.user:
                server.login(target.user, target.password)
            refused = _send_envelope(server, target)
            confirmed = _transmit(server, mail)
            with suppress(OSError, DeliveryFailed):  # already delivered: ignore errors and our own timeout
                if confirmed:
                    server.quit()
        return _outcome(target, refused, confirmed)
    except smtplib.SMTPAuthenticationError as error:
        raise DeliveryFailed(
            Sentence(
                "%(host)s rejected the user name or password: %(error)s", host=host, error=_reply_text(error, target)
            ),
            Sentence("Enter them again."),
        ) from None
    except smtplib.SMTPSenderRefused as error:
        raise DeliveryFailed(
            Sentence(
                "%(host)s rejected the sender %(sender)s: %(error)s",
                host=host,
                sender=target.sender,
                error=_reply_text(error, target),
            ),
            Sentence("Use a sender address that this account may use."),
        ) from None
    except smtplib.SMTPRecipientsRefused as error:
        raise DeliveryFailed(_not_accepted(error.recipients)) from None
    except smtplib.SMTPNotSupportedError as error:
        raise DeliveryFailed(
            Sentence("%(host)s lacks a required feature: %(error)s", host=host, error=excerpt(str(error))),
            Sentence("Choose another encryption setting or port."),
        ) from None
    except smtplib.SMTPResponseException as error:
        raise DeliveryFailed(
            Sentence("%(host)s rejected the e-mail: %(error)s", host=host, error=_reply_text(error, target))
        ) from None
    except UnicodeEncodeError:
        raise DeliveryFailed(
            Sentence("The mail server's user name and password must contain only ASCII characters."),
            Sentence("Choose another password."),
        ) from None
    except (smtplib.SMTPException, ValueError) as error:  # ValueError: invalid base64 in an AUTH challenge
        if isinstance(error.__context__, TimeoutError):  # smtplib reports a timeout as a disconnect
            raise DeliveryFailed(
                Sentence("%(host)s port %(port)s does not answer in time.", host=host, port=port), CHECK_PORT
            ) from None
        raise DeliveryFailed(
            Sentence("%(host)s does not answer with valid SMTP: %(error)s", host=host, error=excerpt(str(error))),
            CHECK_PORT,
        ) from None
    except OSError as error:
        raise failure(error, host, port) from None


def written(target: Target, message: Message) -> EmailMessage:
    """Return the mail. Its headers are set by :mod:`email`, which refuses line breaks in them."""
    mail, layout = EmailMessage(), _MailLayout(message)
    mail["From"] = target.sender
    mail["To"] = ", ".join(target.recipients)
    mail["Subject"] = layout.subject()
    mail["Date"] = formatdate(localtime=False)
    plain = "".join(char for char in message.news[0].id if char.isascii() and char.isalnum())
    mail["Message-ID"] = f"<{plain or 'test'}.{len(message.news)}@hsmx-cluster.invalid>"
    mail["Auto-Submitted"] = "auto-generated"
    if message.severity == "critical":
        mail["Importance"] = "high"
    body = layout.body()
    mail.set_content(body, cte=None if body.isascii() else "quoted-printable")  # not every server takes 8 bits
    mail["Content-Language"] = message.language
    return mail


class _MailLayout(Layout):
    """For people: in the configured language and the gateway's time zone, with the user who caused an event."""

    labels = {
        "raised": Sentence("ALARM"),
        "reminder": Sentence("REMINDER"),
        "over": Sentence("CLEARED"),
        "passed": Sentence("RAISED AND CLEARED"),
        "event": Sentence("EVENT"),
        "test": Sentence("TEST"),
    }

    def say(self, text: str) -> str:
        return Translator(self.message.language).gettext(text)

    def time(self, iso: str) -> str:
        try:
            return Translator(self.message.language).format_time(datetime.fromisoformat(iso).astimezone(), "seconds")
        except (ValueError, OverflowError, OSError):  # an invalid time from the peer
            return iso

    def paragraph(self, notice: Notice) -> list[str]:
        return [*super().paragraph(notice), *([Sentence("User: %(user)s", user=notice.user)] if notice.user else [])]


def _send_envelope(server: smtplib.SMTP, target: Target) -> Refusals:
    """Send MAIL FROM and RCPT TO; return the refused recipients.

    ``send_message`` is avoided because its errors do not show whether the server has the mail.
    """
    server.ehlo_or_helo_if_needed()
    code, words = server.mail(target.sender)
    if code != 250:
        raise smtplib.SMTPSenderRefused(code, words, target.sender)
    refused: Refusals = {}
    for recipient in target.recipients:
        code, words = server.rcpt(recipient)
        if code // 100 != 2:
            refused[recipient] = code, words
        if code == 421 or refused.keys() == set(target.recipients):  # 421: the server disconnects
            raise smtplib.SMTPRecipientsRefused(refused)
    return refused


def _transmit(server: smtplib.SMTP, mail: EmailMessage) -> bool:
    """Send DATA. Return False if the server received all of it but did not confirm it.

    Such a server usually delivers the mail, so a retry would send a duplicate.
    """
    code, words = server.docmd("DATA")
    if code != 354:
        raise smtplib.SMTPDataError(code, words)
    content = mail.as_bytes(policy=mail.policy.clone(linesep="\r\n"))
    assert server.sock is not None
    with socket.socket(fileno=socket.dup(server.sock.fileno())) as connection:  # smtplib closes its own at a failure
        server.send(re.sub(rb"(?m)^\.", b"..", content) + b".\r\n")
        try:
            code, words = server.getreply()
        except (smtplib.SMTPServerDisconnected, DeliveryFailed) as error:  # DeliveryFailed: our total timeout
            if isinstance(error.__context__, ConnectionResetError) or _unacknowledged(connection):
                raise DeliveryFailed(
                    Sentence("The server did not receive the whole e-mail."),
                    Sentence("Check the server's log, and that large packets reach it (MTU)."),
                ) from None
            return False
    if code // 100 != 2:
        raise smtplib.SMTPDataError(code, words)
    return True


def _unacknowledged(connection: socket.socket) -> bool:
    """Return whether part of the mail is still in the TCP send queue."""
    return int.from_bytes(fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)), sys.byteorder) > MAX_ALERT


def _outcome(target: Target, refused: Refusals, confirmed: bool) -> str:
    """Return the success message, or raise :class:`PartlyDelivered`."""
    taken = ", ".join(recipient for recipient in target.recipients if recipient not in refused)
    if confirmed:
        words = Sentence("The mail server accepted the e-mail for %(recipients)s.", recipients=taken)
    else:
        words = Sentence(
            "The mail server received the whole e-mail for %(recipients)s, but did not confirm it. Its "
            "log shows whether the e-mail was sent.",
            recipients=taken,
        )
    if confirmed and not refused:
        return words
    permanent = {recipient: answer for recipient, answer in refused.items() if answer[0] // 100 != 4}
    flaw = joined(["" if confirmed else words, _not_accepted(permanent)])
    later = [recipient for recipient in refused if recipient not in permanent]
    raise PartlyDelivered(joined([words, _not_accepted(refused)]), flaw, later)


class _SMTP(smtplib.SMTP):
    """Uses a long timeout for replies and the greeting. The connect timeout stays short, to reach the next address."""

    def getreply(self) -> tuple[int, bytes]:
        if self.sock is not None:
            self.sock.settimeout(ANSWER_S)
        return super().getreply()


class _SMTPS(_SMTP, smtplib.SMTP_SSL):
    """The same with implicit TLS."""


def _connected(target: Target, host: str, port: int) -> smtplib.SMTP:
    if target.security == "none":
        return _SMTP(host, port, HELLO, timeout=STEP_S)

    def connect(context: ssl.SSLContext) -> smtplib.SMTP:
        if target.security == "tls":
            return _SMTPS(host, port, HELLO, timeout=STEP_S, context=context)
        server = _SMTP(host, port, HELLO, timeout=STEP_S)
        try:
            server.starttls(context=context)  # raises if not offered: never fall back to plain text
        except BaseException:
            server.close()
            raise
        return server

    return connect_verified(connect, target.fingerprint, host)


def _reply_text(error: smtplib.SMTPResponseException, target: Target) -> str:
    words = error.smtp_error.decode(errors="replace") if isinstance(error.smtp_error, bytes) else error.smtp_error
    login = base64.b64encode(f"\0{target.user}\0{target.password}".encode()).decode()  # as AUTH PLAIN sends it
    return excerpt(f"{error.smtp_code} {words}", {login, *secrets_in(target.as_dict())})


def _not_accepted(refused: Refusals) -> str:
    if not refused:
        return ""
    reasons = "; ".join(f"{address}: {code} {excerpt(words).rstrip('.')}" for address, (code, words) in refused.items())
    temporary = all(code // 100 == 4 for code, _ in refused.values())
    remedy = Sentence("If this persists, check its log.") if temporary else Sentence("Correct or remove the address.")
    return Sentence("The mail server rejected %(reasons)s. %(remedy)s", reasons=reasons, remedy=remedy)
