"""A site's own CA, as plain ``openssl req -x509`` makes it: it states no key usage."""

import ssl
import subprocess
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.rpc import tls_context

#: How a server's certificate is wrong, and why a client refuses it.
FLAWS = {"unknown CA": "unable to get local issuer", "wrong name": "IP address mismatch", "expired": "has expired"}
_MAKE = """set -ef
key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
for ca in ca other; do openssl req -x509 $key -subj /CN=$ca -keyout $ca.key -out $ca.pem; done
openssl req $key -subj /CN=server -addext subjectAltName=IP:$2 -keyout server.key -out server.csr
printf '%s\\n' [ca] default_ca=own [own] database=index serial=serial policy=any copy_extensions=copy >config
printf '%s\\n' [any] commonName=supplied >>config
touch index
openssl ca -batch -config config -cert $1.pem -keyfile $1.key -md sha256 -rand_serial -outdir . \\
    -startdate 20200101000000Z -enddate $3 -in server.csr -out server.pem
"""


def make_server_context(directory: Path, flaw: str = "") -> ssl.SSLContext:
    """Write ``ca.pem`` and ``other.pem``, and return the context of a server on 127.0.0.1."""
    issuer = "other" if flaw == "unknown CA" else "ca"
    address = "127.0.0.9" if flaw == "wrong name" else "127.0.0.1"
    end = "20210101000000Z" if flaw == "expired" else "21200101000000Z"
    subprocess.run(["sh", "-c", _MAKE, "sh", issuer, address, end], cwd=directory, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "server.pem", directory / "server.key")
    return context


def trust(ca: Path, monkeypatch: pytest.MonkeyPatch, place: str = "bundle") -> None:
    """Stand in for the system's store.

    :param place: where the CA is: in its ``bundle``, in its ``directory``, or where OpenSSL's variable says.
    """
    store = ca.with_name("store")
    store.mkdir()
    (store / ("ca.pem" if place in ("directory", "SSL_CERT_DIR") else "ca-certificates.crt")).symlink_to(ca)
    if place in ("directory", "SSL_CERT_DIR"):
        subprocess.run(["openssl", "rehash", store], check=True)
    monkeypatch.setattr(tls_context, "SYSTEM_STORE", str(store / "missing" if place.isupper() else store))
    for name, value in (("SSL_CERT_FILE", ca), ("SSL_CERT_DIR", store)):
        monkeypatch.delenv(name, raising=False)
        if place == name:
            monkeypatch.setenv(name, str(value))
