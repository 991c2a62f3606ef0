"""An etcd as the lab starts it, with certificates of its own, for tests of the arbiter."""

import datetime
import subprocess
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from sample_app.lab import Gateway, Lab

#: Debian's ``etcd-server``.
PROGRAM = "etcd"
_START = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)


class Authority:
    """Makes certificates, as PEM files in a directory, readable by everybody.

    :param directory: has ``ca.pem`` then, and ``NAME.pem`` and ``NAME.key`` of each certificate.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "the arbiter's authority")])
        found = self._build(self._name, self._key.public_key(), x509.BasicConstraints(True, None)).sign(
            self._key, hashes.SHA256()
        )
        self.ca = self._write("ca.pem", found.public_bytes(serialization.Encoding.PEM))

    def certify(self, name: str, *addresses: str, usages: Sequence[x509.ObjectIdentifier] = ()) -> tuple[Path, Path]:
        """Return the files of a new certificate and its key.

        :param addresses: for which it is valid.
        :param usages: its extended key usages; none: any.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        names = [x509.IPAddress(ip_address(one)) for one in addresses]
        extensions: list[x509.ExtensionType] = [x509.SubjectAlternativeName(names)] if names else []
        if usages:
            extensions.append(x509.ExtendedKeyUsage(usages))
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        found = self._build(subject, key.public_key(), *extensions).sign(self._key, hashes.SHA256())
        private = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        certificate = self._write(f"{name}.pem", found.public_bytes(serialization.Encoding.PEM))
        return certificate, self._write(f"{name}.key", private)

    def _build(
        self, subject: x509.Name, key: ec.EllipticCurvePublicKey, *extensions: x509.ExtensionType
    ) -> x509.CertificateBuilder:
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(_START)
            .not_valid_after(_START + datetime.timedelta(36500))
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
        return builder

    def _write(self, name: str, content: bytes) -> Path:
        path = self.directory / name
        path.write_bytes(content)
        path.chmod(0o644)
        return path


def command(directory: Path, authority: Authority, address: str, port: int = 2379, peer_port: int = 2380) -> list[str]:
    """Return the command of an etcd that keeps its data in a directory, and talks to whom the authority knows."""
    certificate, key = authority.certify("etcd", address)
    url = f"https://{address}:{port}"
    peers = f"http://127.0.0.1:{peer_port}"
    return [
        PROGRAM,
        "--name",
        "arbiter",
        "--data-dir",
        str(directory),
        "--listen-client-urls",
        url,
        "--advertise-client-urls",
        url,
        "--listen-peer-urls",
        peers,
        "--initial-advertise-peer-urls",
        peers,
        "--initial-cluster",
        f"arbiter={peers}",
        "--cert-file",
        str(certificate),
        "--key-file",
        str(key),
        "--client-cert-auth",
        "--trusted-ca-file",
        str(authority.ca),
        "--auto-compaction-retention=1",
        "--unsafe-no-fsync",
    ]


class LabArbiter:
    """An etcd on a lab's router, over the guests' network.

    :param directory: for its certificates, data and log; the gateways' users can read it.
    """

    def __init__(self, lab: Lab, directory: Path) -> None:
        self._lab = lab
        self._directory = directory
        self._authority = Authority(directory)
        self._process: subprocess.Popen[bytes] | None = None
        self._kept_away: set[Gateway] = set()

    def state_at(self, gateway: Gateway, required: bool = False) -> None:
        """Name it to a gateway, whose agent knows of it from its next start on."""
        certificate, key = self._authority.certify(gateway.node_name)
        keys = {
            "ARBITER": f"https://{self._lab.router_address}:2379",
            "ARBITER_CA": str(self._authority.ca),
            "ARBITER_CERTIFICATE": str(certificate),
            "ARBITER_KEY": str(key),
            "ARBITER_REQUIRED": str(required).lower(),
        }
        gateway.environment |= {f"HSMX_CLUSTER_{name}": value for name, value in keys.items()}

    def start(self) -> None:
        """Start it, unless it runs."""
        if self._process is None:
            argv = command(self._directory / "data", self._authority, self._lab.router_address)
            with (self._directory / "log").open("ab") as log:
                self._process = self._lab.router.popen(*argv, output=log)

    def kill(self) -> None:
        """SIGKILL it, if it runs."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def keep_away(self, gateway: Gateway, on: bool = True) -> None:
        """Let nothing of it reach a gateway, or everything again."""
        if on is not (gateway in self._kept_away):
            address = gateway.address("lan0").partition("/")[0]
            self._lab.router.ip(f"route {'add' if on else 'del'} blackhole {address}/32")
            self._kept_away ^= {gateway}
