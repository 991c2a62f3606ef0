"""``python -m flask_hsmx_cluster.agent``: the agent."""

import sys
from importlib.util import find_spec

# Block the import of ssl to save 1.4 MB of memory, because this process uses no TLS.
sys.modules["ssl"] = None  # type: ignore[assignment]
# Use Python's built-in SHA-256 if there is one, because hashlib would load a second OpenSSL (4 MB).
if find_spec("_sha256") or find_spec("_sha2"):
    sys.modules["_hashlib"] = None  # type: ignore[assignment]

from .main import main  # noqa: E402

main()
