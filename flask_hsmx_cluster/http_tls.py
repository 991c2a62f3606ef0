"""Shared by the clients of HTTP and TLS: bounded bodies, and failed handshakes in words."""

from __future__ import annotations

from http.client import HTTPResponse

#: OpenSSL's reasons: the server has chosen a version that we refuse, or has refused ours.
OLD_VERSION = ("UNSUPPORTED_PROTOCOL", "TLSV1_ALERT_PROTOCOL_VERSION")


def read_body(response: HTTPResponse, most: int) -> bytes:
    """Return a body, or the first ``most`` bytes of a longer one; ``response.length`` is then what is missing.

    ``HTTPResponse.read`` believes a chunk of size -1 and reads on until the end, however far that is. It never fills
    more than the buffer that it is given.

    :raises http.client.HTTPException: the body is not as it says.
    """
    buffer = bytearray(most)
    return bytes(memoryview(buffer)[: response.readinto(buffer)])


# Why a TLS handshake has failed, in words. It does not import :mod:`ssl`, which the agent does without.


def why_failed(error: OSError) -> str:
    """Return what the server does, to follow its name in a sentence."""
    reason = getattr(error, "reason", None) or error.strerror or "no answer"
    if reason in OLD_VERSION:
        return "speaks only an old version of TLS, below 1.2"
    if reason == "UNSAFE_LEGACY_RENEGOTIATION_DISABLED" or reason.endswith("_TOO_SMALL"):
        return f"speaks TLS in a way that is no longer safe ({reason})"
    if reason.startswith(("SSLV3_ALERT_", "TLSV1_", "TLSV13_")):  # an alert: only a server of TLS sends one
        return f"speaks TLS, but refuses the handshake ({reason})"
    return f"does not speak TLS as expected ({reason})"
