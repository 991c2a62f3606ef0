"""A hash of the simulated source. Stored results stay valid while it is unchanged."""

import hashlib
import subprocess
import sys
from functools import cache
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
#: Prints what a run imports, in a process that has imported nothing else.
IMPORTED = """
import sys
import tests.simulation.run
for name, module in sorted(sys.modules.items()):
    if name.partition(".")[0] in ("flask_hsmx_cluster", "tests") and module.__file__:
        print(module.__file__)
"""


@cache
def digest() -> str:
    """Return a hash of all files that a run imports, both shipped and simulator code."""
    listing = [sys.executable, "-c", IMPORTED]
    files = subprocess.run(listing, cwd=REPOSITORY, check=True, capture_output=True, text=True).stdout.splitlines()
    combined = hashlib.sha256()
    for file in files:
        combined.update(hashlib.sha256(Path(file).read_bytes()).digest())
    return combined.hexdigest()[:12]
