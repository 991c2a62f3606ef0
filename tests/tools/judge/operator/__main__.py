"""Plays an operator's random steps on real pairs, and audits the rows. The exit status is 1 after a violation."""

import argparse
import itertools
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from tests.bench.results import REPOSITORY, describe_commit
from tests.compatibility.installation import extract_release

from .deeds import Operator
from .play import NOT_JUDGED, PATIENCE_S, Outcome, play, shrink
from .steps import KINDS, draw, split


def main(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    with tempfile.TemporaryDirectory(prefix="judged-") as directory:
        source = extract_release(options.former, Path(directory, "source")) if options.former else REPOSITORY
        return _judge(options, source)


def _judge(options: argparse.Namespace, source: Path) -> int:
    commit = options.former or describe_commit()
    out = options.out or REPOSITORY / ".work" / "bench" / f"judge-operator-{commit}"
    began = time.monotonic()

    def play_as(name: str, choose: Callable[[Operator], Iterable[str]]) -> Outcome:
        print(f"{name}, on {commit}", flush=True)
        return play(choose, out / name, source, options.patience)

    def replay(name: str, steps: Sequence[str]) -> Outcome:
        return play_as(name, lambda _operator: steps)

    def draw_steps(seed: int, count: int, operator: Operator) -> Iterable[str]:
        return itertools.islice(draw(operator, random.Random(seed), options.without), count)

    outcomes = {"replay": replay("replay", options.replay)} if options.replay else {}
    left = 0 if options.replay else options.steps
    while left > 0:
        seed = options.seed + len(outcomes)
        name = f"seed-{seed}"
        outcomes[name] = play_as(name, partial(draw_steps, seed, min(left, options.length)))
        left -= max(len(outcomes[name].steps), 1)
    taken = sum(len(outcome.steps) for outcome in outcomes.values())
    lines = [f"{taken} steps on {commit}, {(time.monotonic() - began) / max(taken, 1):.1f} s each"]
    for name, outcome in outcomes.items():
        lines.append(f"{name}: {len(outcome.steps)} steps, {outcome.text or 'no violation'}")
        if outcome.violation:
            if options.shrink and outcome.violation != NOT_JUDGED:
                outcome = shrink(outcome, partial(replay, f"{name}-shrunk"))
            lines += [f"    --replay {' '.join(outcome.steps)}", f"    The logs are in {out / name}."]
    print("", *lines, sep="\n")
    return int(any(outcome.violation for outcome in outcomes.values()))


def _read_step(text: str) -> str:
    if any(words[0] not in KINDS for words in split(text)):
        raise argparse.ArgumentTypeError(f"{text} is no step. The kinds are {', '.join(KINDS)}.")
    return text


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/run judge operator", description=__doc__)
    parser.add_argument("--steps", type=int, default=25, help="play this many in all (default: 25)")
    parser.add_argument("--length", type=int, default=25, help="the most steps on one pair (default: 25)")
    parser.add_argument("--seed", type=int, default=1, help="of the first pair; the others count on (default: 1)")
    parser.add_argument(
        "--without", nargs="+", default=[], choices=KINDS, metavar="KIND", help=f"leave out: {', '.join(KINDS)}"
    )
    parser.add_argument("--replay", nargs="+", type=_read_step, metavar="STEP", help="play these instead of drawn ones")
    parser.add_argument("--shrink", action="store_true", help="find the few steps that suffice for each violation")
    parser.add_argument(
        "--patience", type=float, default=PATIENCE_S, metavar="S", help="for the pair to settle (default: %(default)g)"
    )
    parser.add_argument("--former", default="", metavar="COMMIT", help="judge this commit instead, from 0.13.0 on")
    parser.add_argument("--out", type=Path, metavar="DIR", help="for the logs (default: below .work/bench)")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
