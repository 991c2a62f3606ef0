"""That the simulator's checks can fail: broken cores, and how many runs it took to catch each."""

from tests.simulation.broken.cores import all_cores
from tests.simulation.broken.mutation_runner import MutationRunner

from .results import Results

UNITS = {"broken_cores": "", "broken_cores_caught": "", "broken_cores_caught_after": "runs"}


def measure(results: Results) -> None:
    """Judge each broken core once; the court keeps its verdicts, and goes on where it was interrupted."""
    verdicts = list(MutationRunner().judge(all_cores()))
    results.values.update(
        {
            "broken_cores": [len(verdicts)],
            "broken_cores_caught": [sum(verdict.caught for verdict in verdicts)],
            "broken_cores_caught_after": [verdict.runs for verdict in verdicts if verdict.judge == "seed"],
        }
    )
    results.failures += [
        f"broken_cores_caught: {verdict.name}: {verdict.idea}" for verdict in verdicts if not verdict.caught
    ]
