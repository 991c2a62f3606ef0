"""Recognises columns that hold secrets by their names, so that the quarantine's pages and labels can hide them."""

import re
from functools import lru_cache

#: Stands for a value that a user may not see.
MASK = "•••"
_SECRET = re.compile(
    r"passw|passphrase|passcode|secret|token|credential|(api|private|preshared)key|[a-z0-9]_key(?![a-z])"
    r"|(?<![a-z])(pass|pwd?|pin|pincode|psk|hash|hashed|digest|salt|t?otp|nonce|cookie|cvv|cvc)(?![a-z])"
    r"|(reset|recovery|backup|auth|security|verification)_?code"
)


@lru_cache(maxsize=1024)
def is_secret(column: str) -> bool:
    """Return whether a column's name suggests a password or another secret."""
    return bool(_SECRET.search(re.sub(r"(?<=[a-z])(?=[A-Z])", "_", column).lower()))
