"""The certificate of this gateway's PostgreSQL, which the other gateway pins, and where it is kept.

A major upgrade carries the settings over to a new data directory, and the new server does not start without the files
that they name. ``pg_upgradecluster`` copies only ``server.crt`` and ``server.key``, so those names are preferred.
"""

import datetime
import posixpath
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from cryptography.x509.oid import NameOID

from ...errors import ClusterError
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import DatabaseFailure
from ..postgres.server_files import file_exists, read_file, resolve_server_file_path, write_file

_SUBJECT: Final = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "hsmx_cluster database")])
_CONFIGURED: Final = """SELECT setting FROM pg_file_settings
WHERE lower(name) = 'ssl_cert_file' AND sourcefile LIKE '%/postgresql.auto.conf' ORDER BY seqno DESC"""


@dataclass(frozen=True)
class CertificateFiles:
    """A certificate and its key. Their names are absolute, or relative to the data directory."""

    stem: str

    @property
    def certificate(self) -> str:
        return f"{self.stem}.crt"

    @property
    def key(self) -> str:
        return f"{self.stem}.key"

    @property
    def settings(self) -> dict[str, str]:
        """The server settings that point to these files."""
        return {"ssl_cert_file": self.certificate, "ssl_key_file": self.key}

    def exist(self, connection: Connection) -> bool:
        return file_exists(connection, self.certificate) and file_exists(connection, self.key)

    def read(self, connection: Connection) -> tuple[bytes, bytes]:
        """Return certificate and key as PEM; empty if the file is missing."""
        return read_file(connection, self.certificate) or b"", read_file(connection, self.key) or b""

    def write(self, connection: Connection, certificate: bytes, key: bytes) -> None:
        """Write the certificate and its key.

        The certificate is written first, because it identifies the cluster's files.
        """
        write_file(connection, resolve_server_file_path(connection, self.certificate), certificate)
        write_file(connection, resolve_server_file_path(connection, self.key), key)


STANDARD_FILES: Final = CertificateFiles("server")
#: The certificate files of versions 0.1 and 0.2.
LEGACY_FILES: Final = CertificateFiles("hsmx_cluster_server")


def find_configured_certificate_files(connection: Connection) -> CertificateFiles | None:
    """Return the files that ``postgresql.auto.conf`` names, if they have the cluster's certificate."""
    files = CertificateFiles((fetch_first_value(connection, _CONFIGURED) or "").removesuffix(".crt"))
    return files if files.stem and _is_cluster_certificate(connection, files) else None


def locate_certificate(connection: Connection) -> CertificateFiles:
    """Return the files that hold the cluster's certificate, or else the files where it would be stored."""
    if configured := find_configured_certificate_files(connection):
        return configured
    places = _list_candidate_locations(connection)
    return next((files for files in places if _is_cluster_certificate(connection, files)), places[0])


def store_certificate(connection: Connection, certificate: bytes, key: bytes) -> CertificateFiles:
    """Store a certificate in the best location that the server can write to, and return that location."""
    *preferred, last_resort = _list_candidate_locations(connection)
    for files in preferred:
        with suppress(DatabaseFailure):
            return _store_certificate_in_location(connection, files, certificate, key)
    return _store_certificate_in_location(connection, last_resort, certificate, key)


def _store_certificate_in_location(
    connection: Connection, files: CertificateFiles, certificate: bytes, key: bytes
) -> CertificateFiles:
    if files.read(connection) != (certificate, key):
        files.write(connection, certificate, key)
    return files


def _list_candidate_locations(connection: Connection) -> list[CertificateFiles]:
    """Return the possible locations for the certificate, the best first.

    The host's own ``server.crt`` is never used.
    """
    beside_data = CertificateFiles(f"{fetch_first_value(connection, 'SHOW data_directory')}.{LEGACY_FILES.stem}")
    taken = file_exists(connection, STANDARD_FILES.certificate) or file_exists(connection, STANDARD_FILES.key)
    if taken and not _is_cluster_certificate(connection, STANDARD_FILES):
        return [beside_data, LEGACY_FILES]
    return [STANDARD_FILES, beside_data, LEGACY_FILES]


def _is_cluster_certificate(connection: Connection, files: CertificateFiles) -> bool:
    try:
        return x509.load_pem_x509_certificate(read_file(connection, files.certificate) or b"").subject == _SUBJECT
    except ClusterError, ValueError:
        return False


def is_certificate_in_use(connection: Connection, files: CertificateFiles) -> bool:
    """Return whether the server needs these files to start."""
    in_force = resolve_server_file_path(connection, fetch_first_value(connection, "SHOW ssl_cert_file"))
    same = posixpath.normpath(in_force) == resolve_server_file_path(connection, files.certificate)
    return same and fetch_first_value(connection, "SHOW ssl") == "on"


def create_certificate() -> tuple[bytes, bytes]:
    """Return a self-signed certificate and its key, as PEM.

    It is pinned and never expires, so a gateway with a wrong clock still reaches its peer.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = (
        x509.CertificateBuilder()
        .subject_name(_SUBJECT)
        .issuer_name(_SUBJECT)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC))
        .not_valid_after(datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC))
        # Not a CA, so pinning it trusts only this server.
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .sign(key, SHA256())
    )
    return (
        certificate.public_bytes(Encoding.PEM),
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    )


def key_matches_certificate(certificate: bytes, key: bytes) -> bool:
    try:
        public = load_pem_private_key(key, None).public_key()
        return bool(x509.load_pem_x509_certificate(certificate).public_key() == public)
    except ValueError, TypeError:
        return False
