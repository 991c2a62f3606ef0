"""Passwords in the form that PostgreSQL stores (RFC 5803). Before version 16, it has no setting for the iterations."""

import hashlib
import hmac
from base64 import b64encode

_SALT = b"the tests' salt"


def hash_password(password: str, iterations: int) -> str:
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), _SALT, iterations)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    salt, stored, server = (b64encode(part).decode() for part in (_SALT, stored_key, server_key))
    return f"SCRAM-SHA-256${iterations}:{salt}${stored}:{server}"
