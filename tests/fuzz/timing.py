"""Times the slowest inputs of a run again, without the engine: ``python -m tests.fuzz.timing TARGET DIRECTORY REPORT``.

Under the engine, which counts every branch that is taken, Python takes several times as long.
"""

import json
import sys
from pathlib import Path
from statistics import median

from .target import Runner
from .targets import load

#: Inputs that are timed again, and how often each: its median counts.
INPUTS = 30
TIMES = 9


def main(name: str, slowest: Path, report: Path) -> None:
    """Add to the report how long the slowest input takes.

    :param slowest: directory of the inputs.
    """
    runner = Runner(load(name))
    took = [(median(runner.run(path.read_bytes()) for _ in range(TIMES)), path) for path in slowest.iterdir()]
    runner.close()
    longest_s, path = max(took)
    result = json.loads(report.read_text())
    result |= {"longest_ms": round(1000 * longest_s, 3), "longest_bytes": path.stat().st_size}
    report.write_text(json.dumps(result, indent=2) + "\n")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]))
