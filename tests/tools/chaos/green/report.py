"""The results file, with a line for each episode, and its summary for people."""

from __future__ import annotations

import dataclasses
import json
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from .verdict import NOT_READY, Episode, Observation, Outcome, is_violation, judge

_HEADS = {
    Outcome.GREEN: "true",
    Outcome.FAILED_OVER: "moved",
    Outcome.WARNED: "warned",
    Outcome.FALSE_GREEN: "FALSE GREEN",
    Outcome.FALSE_ALARM: "NO CAUSE",
    Outcome.NOT_RECOVERED: "NOT BACK",
    Outcome.NOT_JUDGED: "NOT JUDGED",
}


def append_result(path: Path, observation: Observation) -> None:
    with path.open("a") as file:
        file.write(json.dumps(dataclasses.asdict(observation)) + "\n")


def read_results(path: Path) -> list[Observation]:
    """Return the latest observation of each episode in a results file, which may be missing."""
    latest = {}
    for line in path.read_text().splitlines() if path.exists() else ():
        fields = json.loads(line)
        episode = Episode(**fields.pop("episode"))
        latest[episode] = Observation(episode, **fields)
    return list(latest.values())


def describe(observation: Observation) -> str:
    """Return an episode in a line."""
    episode = observation.episode
    evidence = {
        "says": observation.warnings,
        "said": [key for key in observation.alarms if key not in observation.warnings],
        "damage": observation.damage,
        "after the undo": observation.damage_after_undo + observation.unrecovered,
        "load": observation.load,
        "error": observation.error.splitlines()[:1],
    }
    outcomes = " and ".join(outcome.value for outcome in judge(observation))
    details = "".join(f"; {label}: {', '.join(texts)}" for label, texts in evidence.items() if texts)
    times = f"watched {observation.watched_s:.0f} s of {observation.took_s:.0f} s"
    return f"{episode.number:3} {episode.kind} on the {episode.side}, {episode.wan} WAN: {outcomes} ({times}){details}"


def summarise(observations: Sequence[Observation]) -> str:
    """Return the table of kinds, the violations, and the totals."""
    kinds = sorted({observation.episode.kind for observation in observations})
    lines = [f"{'kind (* harmless)':<34}episodes  {'  '.join(_HEADS.values())}  alarms"]
    for kind in kinds:
        of_kind = [observation for observation in observations if observation.episode.kind == kind]
        lines.append(f"{_format_row(kind + '*' * of_kind[0].harmless, of_kind)}  {_format_keys(of_kind)}".rstrip())
    lines += [_format_row(f"{len(kinds)} kinds", observations), ""]
    lines += [describe(observation) for observation in observations if is_violation(observation)]
    load = Counter(key for observation in observations for key in observation.load)
    by_key = ", ".join(f"{key} in {count}" for key, count in sorted(load.items()))
    lines.append(f"Episodes with warnings that the machine's load caused: {by_key or 'none'}")
    unready = sum(observation.harmless and observation.unready_polls > 0 for observation in observations)
    lines.append(f"Harmless episodes in which a gateway was not ready for a moment: {unready}")
    totals = _count_outcomes(observations)
    lines.append(f"{len(observations)} episodes: {', '.join(f'{totals[each]} {each.value}' for each in Outcome)}")
    return "\n".join(lines)


def _count_outcomes(observations: Sequence[Observation]) -> Counter[Outcome]:
    return Counter(outcome for observation in observations for outcome in judge(observation))


def _format_row(name: str, observations: Sequence[Observation]) -> str:
    counts = _count_outcomes(observations)
    cells = "  ".join(f"{counts[outcome] or '.':>{len(head)}}" for outcome, head in _HEADS.items())
    return f"{name:<34}{len(observations):>8}  {cells}"


def _format_keys(observations: Sequence[Observation]) -> str:
    """Name the alarms, and "not ready" only where it came without one."""
    keys: set[str] = set()
    for observation in observations:
        alarms = {key.removeprefix("peer_") for key in observation.warnings if key != NOT_READY}
        keys |= alarms or set(observation.warnings)
    return " ".join(sorted(keys))
