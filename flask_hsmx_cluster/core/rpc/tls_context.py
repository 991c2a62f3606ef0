"""Whom a TLS client trusts. This loads :mod:`ssl`, so the agent must not import it."""

import os
import ssl

#: The system's store. A Python that doesn't come with the system may have its own, which lacks the site's CA.
SYSTEM_STORE = "/etc/ssl/certs"


def create_client_context(ca: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts only the CAs in this file, or without one those of the system.

    :raises OSError: the file is unreadable or invalid.
    """
    # ssl.create_default_context refuses a CA that states no key usage, as plain `openssl req -x509` makes it.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # Debian's Python sets no minimum TLS version.
    if ca is not None:
        context.load_verify_locations(ca)
        return context
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the store may have an intermediate CA without its root
    context.load_verify_locations(capath=os.environ.get("SSL_CERT_DIR") or SYSTEM_STORE)
    try:
        context.load_verify_locations(os.environ.get("SSL_CERT_FILE") or f"{SYSTEM_STORE}/ca-certificates.crt")
    except OSError:  # other distributions name that file differently
        context.load_default_certs()
    return context
