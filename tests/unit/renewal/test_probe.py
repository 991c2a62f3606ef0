"""Reading a server's certificate, in this process and in the probe process."""

import contextlib
import socket
import ssl
import threading
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.notify import delivery
from flask_hsmx_cluster.renewal.manager import fetch_certificate as by_process
from flask_hsmx_cluster.renewal.probe import CertificateUnavailable, parse, read_certificate

from .examples import START, make_expired_certificate


@contextlib.contextmanager
def run_server(context: ssl.SSLContext | None = None, says: bytes = b"") -> Iterator[int]:
    """Run a local server that answers with a TLS handshake or with fixed bytes; yield its port."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                with connection, contextlib.suppress(OSError):
                    if context is None:
                        connection.sendall(says)
                    else:
                        context.wrap_socket(connection, server_side=True).close()

        thread = threading.Thread(target=serve)
        thread.start()
        yield server.getsockname()[1]
        server.shutdown(socket.SHUT_RDWR)
    thread.join()


@pytest.fixture(scope="module")
def tls_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[x509.Certificate, int]]:
    made, content = make_expired_certificate(x509.DNSName("wifi.example"), x509.IPAddress(ip_address("10.0.0.100")))
    path: Path = tmp_path_factory.mktemp("tls") / "server.pem"
    path.write_bytes(content)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path)
    with run_server(context) as port:
        yield made, port


@pytest.mark.slow
def test_an_expired_certificate_is_still_read(tls_server: tuple[x509.Certificate, int]) -> None:
    made, port = tls_server
    for fetched in (read_certificate("127.0.0.1", port), by_process(f"127.0.0.1:{port}")):
        assert fetched.fingerprint == made.fingerprint(hashes.SHA256()).hex()
        assert fetched.names == ("wifi.example", "10.0.0.100")
        assert fetched.issuer == "CN=the common name"
        assert fetched.not_after - fetched.not_before == 86400
        assert fetched.validity(START.timestamp() - 1) == "not_yet"


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion:DeprecationWarning")
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1, ssl.TLSVersion.TLSv1_1])
def test_a_legacy_tls_servers_certificate_is_read_without_sending_data(version: ssl.TLSVersion, tmp_path: Path) -> None:
    made, content = make_expired_certificate()
    (tmp_path / "server.pem").write_bytes(content)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("ALL:@SECLEVEL=0")
    context.minimum_version = context.maximum_version = version
    context.load_cert_chain(tmp_path / "server.pem")
    with run_server(context) as port:
        fetched = read_certificate("127.0.0.1", port)
        with socket.create_connection(("127.0.0.1", port)) as plain, pytest.raises(ssl.SSLError) as refused:
            delivery.create_tls_context(fetched.fingerprint).wrap_socket(plain)
    assert fetched.fingerprint == made.fingerprint(hashes.SHA256()).hex()
    assert "versions below 1.2" in delivery.failure(refused.value, "it", port).message


def test_a_refused_handshake_is_not_reported_as_missing_tls() -> None:
    with (
        run_server(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)) as port,
        pytest.raises(CertificateUnavailable, match="TLS handshake"),
    ):
        read_certificate("127.0.0.1", port)


def test_certificates_common_name_is_used_if_it_has_no_subject_alternative_names() -> None:
    made, _ = make_expired_certificate()
    assert parse(made.public_bytes(serialization.Encoding.DER)).names == ("the common name",)
    many, _ = make_expired_certificate(*(x509.DNSName(f"{number}.example") for number in range(50)))
    assert len(parse(many.public_bytes(serialization.Encoding.DER)).names) == 20


@pytest.mark.slow
def test_probing_a_port_that_serves_no_certificate_reports_an_error() -> None:
    with run_server(says=b"HTTP/1.0 400 Bad Request\r\n\r\n" * 10) as port:
        with pytest.raises(CertificateUnavailable, match="does not answer with TLS"):
            read_certificate("127.0.0.1", port)
        with pytest.raises(ClusterError, match="does not answer with TLS"):
            by_process(f"127.0.0.1:{port}")
    with pytest.raises(ClusterError, match="nothing answers"):
        by_process(f"127.0.0.1:{port}")
    with pytest.raises(CertificateUnavailable, match="refuses the connection"):
        read_certificate("127.0.0.1", port)
    made, _ = make_expired_certificate()
    version_3 = b"\xa0\3\2\1\2"
    version_11 = b"\xa0\3\2\1\x0a"
    for content in (b"nonsense", made.public_bytes(serialization.Encoding.DER).replace(version_3, version_11, 1)):
        with pytest.raises(CertificateUnavailable, match="cannot be read"):
            parse(content)
