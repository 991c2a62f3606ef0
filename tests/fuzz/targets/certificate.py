"""The certificate that a web server shows, whoever that is: what is read of it must be fit for the agent."""

from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from flask_hsmx_cluster.core.values import read, write
from flask_hsmx_cluster.renewal.certificate import Certificate
from flask_hsmx_cluster.renewal.probe import CertificateUnavailable, parse
from tests.unit.renewal.examples import make_expired_certificate

from ..target import Target


class FuzzTarget(Target):
    name = "certificate"
    longest = 16 * 1024
    words = (b"\6\3\x55\x1d\x11", b"\6\3\x55\4\3", b"\x17\x0d", b"\x18\x0f", b"\x30\x82", b"\x82", b"\x87\4")

    def seeds(self) -> list[bytes]:
        names = x509.DNSName("wifi.example"), x509.IPAddress(ip_address("10.0.0.100")), x509.RFC822Name("a@example")
        return [
            made.public_bytes(Encoding.DER)
            for made, _ in (
                make_expired_certificate(),
                make_expired_certificate(*names),
                make_expired_certificate(*names * 50),
            )
        ]

    def take(self, data: bytes) -> bool:
        try:
            certificate = parse(data)
        except CertificateUnavailable:
            return False
        read(Certificate, write(certificate))
        return True
