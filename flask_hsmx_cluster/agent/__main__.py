"""``python -m flask_hsmx_cluster.agent``: the agent."""

import sys
from importlib.util import find_spec

# Libraries import ssl if it is available, which takes 1.4 MB. This process uses no TLS.
sys.modules["ssl"] = None  # type: ignore[assignment]
# hashlib loads a second OpenSSL beside that of cryptography, 4 MB. Most builds of Python have their own SHA-256.
if find_spec("_sha256") or find_spec("_sha2"):
    sys.modules["_hashlib"] = None  # type: ignore[assignment]

from .main import main  # noqa: E402

main()
