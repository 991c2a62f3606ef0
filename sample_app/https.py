"""The firmware's HTTPS: ``python -m sample_app.https`` ends TLS on ``FIRMWARE_HTTPS_PORT`` and hands on to the web app
(see :mod:`sample_app.firmware.config`; the firmware itself is not in its memory).

The certificate is read once, at the start: one that is installed meanwhile is in force after a reboot.
"""

import asyncio
import contextlib
import ipaddress
import os
import signal
import ssl
import sys
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

#: Certificate and key, as installed; and the certificate that was there when the machine started.
INSTALLED = "https.pem"
IN_FORCE = "https-in-force.pem"
#: Validity of the self-signed certificate that a gateway creates at its first start, days.
FIRST_VALIDITY_DAYS = 90
#: Longest certificate with its chain and key, bytes.
MAX_CERTIFICATE_BYTES = 64 * 1024
HANDSHAKE_TIMEOUT_S = 5.0
#: Maximum number of concurrent connections.
MAX_CONNECTIONS = 256


class CertificateRefused(ValueError):
    """The upload is not a certificate with its matching key."""


@dataclass(frozen=True)
class CertificateInfo:
    """The details of a certificate that a page shows."""

    fingerprint: str
    subject: str
    issuer: str
    names: tuple[str, ...]
    valid_until: datetime

    @property
    def days_left(self) -> int:
        return (self.valid_until - datetime.now(UTC)).days


def make(names: list[str], days: int, start: datetime | None = None) -> bytes:
    """Return a new self-signed certificate and its key, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0][:64])])
    start = start or datetime.now(UTC) - timedelta(minutes=5)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(start + timedelta(days=days))
        .add_extension(x509.SubjectAlternativeName(list(map(_name, names))), critical=False)
        .sign(key, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(serialization.Encoding.PEM) + private


def _name(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def install(state: Path, content: bytes) -> CertificateInfo:
    """Store a certificate and its key for the next start.

    :raises CertificateRefused: they are invalid, or do not belong together.
    """
    if len(content) > MAX_CERTIFICATE_BYTES:
        raise CertificateRefused("This is too long for a certificate and its key.")
    try:
        summary = _describe_certificate(content)
        with tempfile.NamedTemporaryFile(dir=state, prefix="https.", delete=False) as file:  # mode 0600
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        try:
            make_tls_context(Path(file.name))
            os.replace(file.name, state / INSTALLED)
        except BaseException:
            os.unlink(file.name)
            raise
    except ValueError:
        raise CertificateRefused("There is no certificate in it: PEM is expected.") from None
    except ssl.SSLError:
        raise CertificateRefused("The key is missing, has a password, or belongs to another certificate.") from None
    return summary


def make_tls_context(path: Path) -> ssl.SSLContext:
    """Return the TLS context for a file with certificate and key.

    :raises ssl.SSLError: certificate and key do not belong together.
    """
    tls_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls_context.load_cert_chain(path, password=lambda: "")
    return tls_context


def read_certificate_info(state: Path, name: str) -> CertificateInfo | None:
    """Return the details of a certificate file; None if it cannot be read."""
    try:
        return _describe_certificate((state / name).read_bytes())
    except OSError, ValueError:
        return None


def _describe_certificate(content: bytes) -> CertificateInfo:
    certificate = x509.load_pem_x509_certificates(content)[0]
    names: Iterable[x509.GeneralName] = ()
    with contextlib.suppress(x509.ExtensionNotFound):
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return CertificateInfo(
        ":".join(f"{byte:02X}" for byte in certificate.fingerprint(hashes.SHA256())),
        certificate.subject.rfc4514_string(),
        certificate.issuer.rfc4514_string(),
        tuple(str(name.value) for name in names),
        certificate.not_valid_after_utc,
    )


class TLSProxy:
    """Terminates TLS, and forwards each connection to the web app."""

    def __init__(self, web_port: int) -> None:
        self._web_port = web_port
        self._open = 0

    async def serve(self, port: int, encryption: ssl.SSLContext) -> None:
        """Serve until SIGTERM."""
        ended = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ended.set)
        server = await asyncio.start_server(
            self._connected,
            "0.0.0.0",
            port,
            ssl=encryption,
            ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
            reuse_address=True,
        )
        async with server:
            await ended.wait()

    async def _connected(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        if self._open >= MAX_CONNECTIONS:
            to_client.close()
            return
        self._open += 1
        try:
            web, to_web = await asyncio.open_connection("127.0.0.1", self._web_port)
            await asyncio.gather(_pass_on(client, to_web), _pass_on(web, to_client))
        except OSError:  # the web app is down, so the client gets no answer
            to_client.close()
        finally:
            self._open -= 1


async def _pass_on(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while chunk := await source.read(65536):
            target.write(chunk)
            await target.drain()
    with contextlib.suppress(OSError):
        target.close()


def main() -> None:
    state = Path(os.environ.get("FIRMWARE_STATE_DIR", "firmware-state"))
    # The first process to start creates the directory; the network daemon reads it too.
    state.mkdir(parents=True, exist_ok=True)
    os.umask(0o077)
    installed = state / INSTALLED
    if not installed.exists():
        name = os.environ["HSMX_CLUSTER_NODE_NAME"].lower().replace(" ", "-")
        install(state, make(["wifi.seeblick.example", name], FIRST_VALIDITY_DAYS))
    try:
        encryption = make_tls_context(installed)
    except (OSError, ssl.SSLError) as error:
        sys.exit(f"{installed} cannot be used: {error}")
    certificate = x509.load_pem_x509_certificates(installed.read_bytes())[0]
    (state / IN_FORCE).write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    asyncio.run(TLSProxy(80).serve(int(os.environ["FIRMWARE_HTTPS_PORT"]), encryption))


if __name__ == "__main__":
    main()
