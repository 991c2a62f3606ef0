"""Judges whether "ready, no alarm" is true after changes to a running gateway. It needs root."""

from __future__ import annotations

import argparse
import functools
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.bench import former
from tests.bench.results import REPOSITORY, describe_commit

from .changes import KINDS
from .episode import EARLY, FULL, QUICK
from .machine import SIDES, WANS
from .report import summarise
from .run import Run
from .schedule import draw_episodes
from .verdict import is_violation

PACES = {"full": FULL, "early": EARLY, "quick": QUICK}


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parse(arguments)
    sides = [options.side] if options.side else SIDES
    wans = [options.wan] if options.wan else WANS
    episodes = draw_episodes(options.seed, options.episodes, options.kinds, sides, wans)
    if not episodes:
        sys.exit("None of these kinds can happen on that side and WAN.")
    name = f"green-{options.former or describe_commit()}-{options.pace}-{options.seed}"
    former.COMMIT = options.former
    run = Run(
        options.out or REPOSITORY / ".work" / "bench" / name,
        PACES[options.pace],
        former.install if options.former else None,
        functools.partial(print, flush=True),
    )
    if options.again:
        run.results.unlink(missing_ok=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    began = time.monotonic()
    try:
        run.play(episodes, options.pairs)
    except KeyboardInterrupt:
        print("\ninterrupted; call it again to go on from here", file=sys.stderr)
    observations = run.read(episodes)
    print(f"\n{summarise(observations)}")
    print(f"This took {(time.monotonic() - began) / 60:.1f} minutes. Results and logs are in {run.directory}.")
    return int(len(observations) < len(episodes) or any(map(is_violation, observations)))


def _parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/bench/run green", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="what the episodes are drawn from (default: 1)")
    parser.add_argument("--episodes", type=int, help="how many (default: every kind once on each of its sides)")
    parser.add_argument("--pairs", type=int, default=6, help="pairs side by side (default: 6)")
    parser.add_argument("--kinds", type=_split_kinds, default=[], help="only these, separated by commas")
    parser.add_argument("--side", choices=SIDES, help="change only this gateway")
    parser.add_argument("--wan", choices=WANS, help="only pairs with such WAN addresses")
    parser.add_argument(
        "--pace",
        choices=PACES,
        default="full",
        help="full: judge after 60 s (default); early: after 10 s, and repeat a failure at the full pace; "
        "quick: only try each change and its undo, and show its harm",
    )
    parser.add_argument("--former", default="", metavar="COMMIT", help="judge this commit's package instead")
    parser.add_argument("--out", type=Path, metavar="DIR", help="for results and logs (default: below .work/bench)")
    parser.add_argument("--again", action="store_true", help="start anew; else the episodes in the results count")
    return parser.parse_args(arguments)


def _split_kinds(text: str) -> list[str]:
    kinds = text.split(",")
    if unknown := sorted(set(kinds) - set(KINDS)):
        raise argparse.ArgumentTypeError(f"no such kind: {', '.join(unknown)}; there are {', '.join(KINDS)}")
    return kinds


if __name__ == "__main__":
    sys.exit(main())
