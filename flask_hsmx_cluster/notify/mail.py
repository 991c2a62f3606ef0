"""E-mail, by SMTP."""

import base64
import fcntl
import re
import smtplib
import socket
import ssl
import sys
import termios
from contextlib import closing, suppress
from email.message import EmailMessage
from email.utils import formatdate

from ..core.i18n.sentence import Sentence, join_sentences
from ..core.redaction import find_secrets
from ..core.settings.notify import Target, parse_mail_server
from .delivery import (
    CHECK_PORT,
    REPLY_TIMEOUT_S,
    SOCKET_TIMEOUT_S,
    ContentRefused,
    DeliveryFailed,
    PartlyDelivered,
    connect_and_verify_certificate,
    failure,
    shorten_reply,
)
from .localised import LocalisedLayout
from .message import Message

#: Up to this many unacknowledged bytes may be a TLS alert sent after a disconnect, rather than mail content.
MAX_TLS_ALERT_BYTES = 85

_DOMAIN = re.compile(r"(?!.*localhost)([a-z0-9-]+\.)+[a-z][a-z0-9-]*", re.IGNORECASE)
_HOST_NAME = re.compile(r"(?!localhost)[a-z0-9-]+", re.IGNORECASE)
_GREETING = re.compile(r"\b(helo|ehlo)\b", re.IGNORECASE)
_MICROSOFT_REMEDY = Sentence(
    "Microsoft 365 is ending password logins. Send without a user name to your domain's MX host on port 25, through a "
    "connector for this site's public address. Or use a High Volume Email account, or a Teams webhook."
)
_GOOGLE_REMEDY = Sentence(
    "Google needs an app password, not the account's password. Or send without a user name to smtp-relay.gmail.com, "
    "and allow this site's public address there."
)
_CONNECTOR_REMEDY = Sentence(
    "In Microsoft 365, add an inbound connector for this site's public address. Send to your domain's MX host."
)
_RELAY_REMEDY = Sentence(
    "Allow this site's public address in Google's SMTP relay service, and use a sender address of your domain there."
)
#: Maps a pattern in a mail server's refusal to the advice that is shown to the operator.
_REMEDIES = {
    r"\b5\.7\.(30|57|139)\b|\b5\.7\.[34]\b.*outlook\.com": _MICROSOFT_REMEDY,
    r"TenantInboundAttribution|TenantAttribution": _CONNECTOR_REMEDY,
    r"credentials for relay|relay denied.*gsmtp": _RELAY_REMEDY,
    r"\b5\.7\.(8|9|14)\b.*(google\.com|gsmtp)": _GOOGLE_REMEDY,
}

#: SMTP code and text by recipient.
Refusals = dict[str, tuple[int, bytes]]


def send(target: Target, message: Message) -> str:
    """Send a message and return the result as a sentence.

    :raises DeliveryFailed: it was not accepted.
    :raises PartlyDelivered: some recipients were refused, or the server did not confirm the mail.
    """
    mail = build_mail(target, message)
    refusals = []
    for greeting in _list_ehlo_names(target):
        try:
            return _send_with_ehlo_name(greeting, target, mail)
        except DeliveryFailed as error:
            if not _is_ehlo_name_refusal(error.__context__):
                raise
            refusals.append(error)
    remedy = Sentence("If this lasts, use a sender address of a domain that this server knows.")
    raise DeliveryFailed(refusals[0].message, _find_remedy(refusals[0].message) or remedy)


def _is_ehlo_name_refusal(error: BaseException | None) -> bool:
    """Return whether a refusal is about the EHLO name. Postfix and Exim report that only after MAIL or RCPT."""
    is_late = isinstance(error, smtplib.SMTPSenderRefused | smtplib.SMTPRecipientsRefused)
    return isinstance(error, smtplib.SMTPHeloError) or (is_late and bool(_GREETING.search(str(error))))


def _list_ehlo_names(target: Target) -> list[str]:
    """Return the host names to try in the SMTP EHLO command. An empty name stands for the local IP address.

    Several names are needed because servers differ. Google's relay requires the sender's domain, while other servers
    refuse a client that uses their own domain. No DNS lookup is made.
    """
    host = socket.gethostname()
    domains = filter(_DOMAIN.fullmatch, (target.sender.rpartition("@")[2], host))
    return list(dict.fromkeys([*domains, "", *filter(_HOST_NAME.fullmatch, [host])]))


def _send_with_ehlo_name(greeting: str, target: Target, mail: EmailMessage) -> str:
    host, port = parse_mail_server(target)
    try:
        with closing(_connect(target, host, port, greeting)) as server:
            server.ehlo_or_helo_if_needed()
            if target.user:
                _log_in(server, target, host)
            refused = _send_envelope(server, target)
            confirmed = _send_mail_data(server, mail)
            # The mail is already delivered, so errors and the total timeout are ignored.
            with suppress(OSError, DeliveryFailed):
                if confirmed:
                    server.quit()
        return _report_delivery_outcome(target, refused, confirmed)
    except smtplib.SMTPHeloError as error:
        raise DeliveryFailed(
            Sentence("%(host)s rejected the greeting (EHLO): %(error)s", host=host, error=_format_reply(error, target))
        ) from None
    except smtplib.SMTPAuthenticationError as error:
        raise DeliveryFailed(
            Sentence(
                "%(host)s rejected the user name or password: %(error)s", host=host, error=_format_reply(error, target)
            ),
            _find_remedy(error) or Sentence("Enter them again."),
        ) from None
    except smtplib.SMTPSenderRefused as error:
        raise DeliveryFailed(
            Sentence(
                "%(host)s rejected the sender %(sender)s: %(error)s",
                host=host,
                sender=target.sender,
                error=_format_reply(error, target),
            ),
            _find_remedy(error) or Sentence("Use a sender address that this account may use."),
        ) from None
    except smtplib.SMTPRecipientsRefused as error:
        raise DeliveryFailed(_describe_refusals(error.recipients)) from None
    except smtplib.SMTPNotSupportedError as error:
        raise DeliveryFailed(
            Sentence("%(host)s lacks a required feature: %(error)s", host=host, error=shorten_reply(str(error))),
            Sentence("Choose another encryption setting or port."),
        ) from None
    except smtplib.SMTPResponseException as error:
        text = Sentence("%(host)s rejected the e-mail: %(error)s", host=host, error=_format_reply(error, target))
        if isinstance(error, smtplib.SMTPDataError) and error.smtp_code // 100 == 5:
            raise ContentRefused(text) from None
        raise DeliveryFailed(text) from None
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
            Sentence("%(host)s does not answer with valid SMTP: %(error)s", host=host, error=shorten_reply(str(error))),
            CHECK_PORT,
        ) from None
    except OSError as error:
        raise failure(error, host, port) from None


def build_mail(target: Target, message: Message) -> EmailMessage:
    """Return the mail. Its headers are set by :mod:`email`, which refuses line breaks in them."""
    mail = EmailMessage()
    layout = LocalisedLayout(message)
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
    mail.set_content(body, cte=None if body.isascii() else "quoted-printable")  # not every server accepts 8-bit bodies
    mail["Content-Language"] = message.language
    return mail


def _log_in(server: smtplib.SMTP, target: Target, host: str) -> None:
    if not {"PLAIN", "LOGIN", "CRAM-MD5"}.intersection(server.esmtp_features.get("auth", "").split()):
        is_microsoft = re.search(rb"(?i)\.(outlook|office365)\.com\b", server.ehlo_resp or b"")
        raise DeliveryFailed(
            Sentence("%(host)s offers no login with a password.", host=host),
            _MICROSOFT_REMEDY if is_microsoft else Sentence("Leave the user name empty, or choose another port."),
        )
    server.login(target.user, target.password)


def _find_remedy(refusal: object) -> str:
    """Return the remedy for a known provider's refusal, or nothing."""
    return next((remedy for pattern, remedy in _REMEDIES.items() if re.search(pattern, str(refusal))), "")


def _send_envelope(server: smtplib.SMTP, target: Target) -> Refusals:
    """Send MAIL FROM and RCPT TO; return the refused recipients.

    ``send_message`` is avoided because its errors do not show whether the server has the mail.
    """
    code, text = server.mail(target.sender)
    if code != 250:
        raise smtplib.SMTPSenderRefused(code, text, target.sender)
    refused: Refusals = {}
    for recipient in target.recipients:
        code, text = server.rcpt(recipient)
        if code // 100 != 2:
            refused[recipient] = code, text
        # SMTP status 421 means that the server is closing the connection.
        if code == 421 or refused.keys() == set(target.recipients):
            raise smtplib.SMTPRecipientsRefused(refused)
    return refused


def _send_mail_data(server: smtplib.SMTP, mail: EmailMessage) -> bool:
    """Send DATA. Return False if the server received all of it but did not confirm it.

    Such a server usually delivers the mail, so a retry would send a duplicate.
    """
    code, text = server.docmd("DATA")
    if code != 354:
        raise smtplib.SMTPDataError(code, text)
    content = mail.as_bytes(policy=mail.policy.clone(linesep="\r\n"))
    assert server.sock is not None
    # Duplicate the socket, because smtplib closes the original on a failure.
    with socket.socket(fileno=socket.dup(server.sock.fileno())) as connection:
        server.send(re.sub(rb"(?m)^\.", b"..", content) + b".\r\n")
        try:
            code, text = server.getreply()
        except (smtplib.SMTPServerDisconnected, DeliveryFailed) as error:
            # DeliveryFailed is raised here when the sender's total timeout expires.
            if isinstance(error.__context__, ConnectionResetError) or _has_unacknowledged_data(connection):
                raise DeliveryFailed(
                    Sentence("The server did not receive the whole e-mail."),
                    Sentence("Check the server's log, and that large packets reach it (MTU)."),
                ) from None
            return False
    if code // 100 != 2:
        raise smtplib.SMTPDataError(code, text)
    return True


def _has_unacknowledged_data(connection: socket.socket) -> bool:
    """Return whether part of the mail is still in the TCP send queue."""
    return int.from_bytes(fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(4)), sys.byteorder) > MAX_TLS_ALERT_BYTES


def _report_delivery_outcome(target: Target, refused: Refusals, confirmed: bool) -> str:
    """Return the success message, or raise :class:`PartlyDelivered`."""
    accepted = ", ".join(recipient for recipient in target.recipients if recipient not in refused)
    if confirmed:
        text = Sentence("The mail server accepted the e-mail for %(recipients)s.", recipients=accepted)
    else:
        text = Sentence(
            "The mail server received the whole e-mail for %(recipients)s, but did not confirm it. Its "
            "log shows whether the e-mail was sent.",
            recipients=accepted,
        )
    if confirmed and not refused:
        return text
    permanent = {recipient: answer for recipient, answer in refused.items() if answer[0] // 100 != 4}
    warning = join_sentences(["" if confirmed else text, _describe_refusals(permanent)])
    deferred_recipients = [recipient for recipient in refused if recipient not in permanent]
    raise PartlyDelivered(join_sentences([text, _describe_refusals(refused)]), warning, deferred_recipients)


class _SmtpClient(smtplib.SMTP):
    """An SMTP client that waits long for replies, but only briefly for a connection to each server address."""

    def getreply(self) -> tuple[int, bytes]:
        if self.sock is not None:
            self.sock.settimeout(REPLY_TIMEOUT_S)
        return super().getreply()

    def ehlo(self, name: str = "") -> tuple[int, bytes]:
        if not self.local_hostname and self.sock is not None:
            address = self.sock.getsockname()[0].partition("%")[0]
            self.local_hostname = f"[IPv6:{address}]" if ":" in address else f"[{address}]"
        code, text = self._ehlo_reply = super().ehlo(name)
        # Report the refusal now. Otherwise smtplib would try HELO and report only that the server has hung up.
        if code == 421:
            raise smtplib.SMTPHeloError(code, text)
        return code, text

    def helo(self, name: str = "") -> tuple[int, bytes]:
        try:
            return super().helo(name)
        except smtplib.SMTPServerDisconnected:  # the server hung up after refusing EHLO
            raise smtplib.SMTPHeloError(*self._ehlo_reply) from None


class _ImplicitTlsSmtpClient(_SmtpClient, smtplib.SMTP_SSL):
    """An SMTP client with a long reply timeout that uses TLS from the start of the connection."""


def _connect(target: Target, host: str, port: int, greeting: str) -> smtplib.SMTP:
    if target.security == "none":
        return _SmtpClient(host, port, greeting, timeout=SOCKET_TIMEOUT_S)

    def connect(context: ssl.SSLContext) -> smtplib.SMTP:
        if target.security == "tls":
            return _ImplicitTlsSmtpClient(host, port, greeting, timeout=SOCKET_TIMEOUT_S, context=context)
        server = _SmtpClient(host, port, greeting, timeout=SOCKET_TIMEOUT_S)
        try:
            # This raises an error if the server offers no STARTTLS, so the mail is never sent in plain text.
            server.starttls(context=context)
        except BaseException:
            server.close()
            raise
        return server

    return connect_and_verify_certificate(connect, target.fingerprint, host)


def _format_reply(error: smtplib.SMTPResponseException, target: Target) -> str:
    text = error.smtp_error.decode(errors="replace") if isinstance(error.smtp_error, bytes) else error.smtp_error
    # Encode the login as AUTH PLAIN does, so that this form is also removed from quoted replies.
    login = base64.b64encode(f"\0{target.user}\0{target.password}".encode()).decode()
    return shorten_reply(f"{error.smtp_code} {text}", {login, *find_secrets(target.as_dict())})


def _describe_refusals(refused: Refusals) -> str:
    if not refused:
        return ""
    reasons = "; ".join(
        f"{address}: {code} {shorten_reply(text).rstrip('.')}" for address, (code, text) in refused.items()
    )
    temporary = all(code // 100 == 4 for code, _ in refused.values())
    remedy = Sentence("If this persists, check its log.") if temporary else Sentence("Correct or remove the address.")
    return Sentence(
        "The mail server rejected %(reasons)s. %(remedy)s", reasons=reasons, remedy=_find_remedy(refused) or remedy
    )
