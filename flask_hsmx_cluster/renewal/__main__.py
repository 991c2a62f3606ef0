"""Fetches one certificate and exits. A separate process, because the agent speaks no TLS.

Reads a line of JSON (``host``, ``port``) and writes one (``certificate`` or ``problem``).
"""

import json
import resource
import signal
import sys

from ..core import logs
from ..core.i18n.sentence import add_translation_keys
from ..core.values import Json, write
from ..errors import ClusterError, cause_of
from .probe import read_certificate

#: The memory limit of this process, in bytes. It protects against oversized replies.
MAX_MEMORY_BYTES = 512 * 1024 * 1024
#: The total time allowed for reading the certificate, in seconds.
TOTAL_TIMEOUT_S = 5


def answer(request: Json) -> Json:
    """Read a server's certificate, and return it or the error as a reply."""
    try:
        return {"certificate": write(read_certificate(request["host"], request["port"]))}
    except ClusterError as error:
        return {"problem": error.message}
    except Exception as error:
        return {"problem": cause_of(error)}


def main() -> None:
    logs.set_up()
    resource.setrlimit(resource.RLIMIT_AS, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    signal.alarm(TOTAL_TIMEOUT_S)
    print(json.dumps(add_translation_keys(answer(json.load(sys.stdin)))))


if __name__ == "__main__":
    main()
