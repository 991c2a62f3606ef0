"""Why a TLS handshake has failed, in words. It does not import :mod:`ssl`, which the agent does without."""

from __future__ import annotations

#: OpenSSL's reasons: the server has chosen a version that we refuse, or has refused ours.
OLD_VERSION = ("UNSUPPORTED_PROTOCOL", "TLSV1_ALERT_PROTOCOL_VERSION")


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
