"""Plays episodes on several pairs side by side. A pair is used again until it does not recover."""

from __future__ import annotations

import contextlib
import json
import threading
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway

from ..driver import REFUSALS
from .changes import KINDS
from .episode import EARLY, FULL, Interrupted, Pace, Trial
from .hotel import Hotel, Install, open_hotel
from .report import append_result, describe, read_results
from .verdict import Episode, Observation, Wan, is_violation

#: Pairs that are built at a time. Building takes most of a processor.
_MAX_BUILDS = 2
#: Pairs that are tried for one episode.
_MAX_PAIRS = 3
_LOG_CHARACTERS = 40_000


class Run:
    """A run that keeps its results in a directory, and goes on from there.

    :param install: gives the gateways another version.
    :param echo: gets a line for each episode.
    """

    def __init__(
        self, directory: Path, pace: Pace = FULL, install: Install | None = None, echo: Callable[[str], None] = print
    ) -> None:
        self.directory = directory
        self.results = directory / "results.jsonl"
        self._pace = pace
        self._install = install
        self._echo = echo
        self._waiting: deque[Episode] = deque()
        self._lock = threading.Lock()
        self._builds = threading.Semaphore(_MAX_BUILDS)
        self._stop = threading.Event()

    def play(self, episodes: Sequence[Episode], pairs: int = 1) -> None:
        """Play those of the episodes that have no verdict yet. Ctrl-C takes all pairs down."""
        self.directory.mkdir(parents=True, exist_ok=True)
        judged = {observation.episode for observation in read_results(self.results) if not observation.error}
        self._waiting = deque(episode for episode in episodes if episode not in judged)
        wans = sorted({episode.wan for episode in self._waiting})
        with ThreadPoolExecutor(pairs) as pool:
            try:
                for worker in [pool.submit(self._work, wans[number % len(wans)]) for number in range(pairs) if wans]:
                    worker.result()
            finally:
                self._stop.set()

    def read(self, episodes: Sequence[Episode]) -> list[Observation]:
        """Return what was observed in these episodes so far."""
        observations = {observation.episode: observation for observation in read_results(self.results)}
        return [observations[episode] for episode in episodes if episode in observations]

    def _work(self, wan: Wan) -> None:
        with contextlib.suppress(Interrupted), contextlib.closing(_Pair(self._build)) as pair:
            while episode := self._take(wan):
                wan = episode.wan
                observation = self._play(pair, episode, self._pace)
                if self._pace is EARLY and is_violation(observation):
                    self._echo(f"too early, again at the full pace: {describe(observation)}")
                    observation = self._play(pair, episode, FULL)
                if self._stop.is_set():  # Ctrl-C may have ended one of its commands
                    return
                with self._lock:
                    append_result(self.results, observation)
                    self._echo(describe(observation))

    def _take(self, wan: Wan) -> Episode | None:
        """Return the next episode, one for this kind of pair if there is any."""
        with self._lock:
            if not self._waiting or self._stop.is_set():
                return None
            episode = next((each for each in self._waiting if each.wan == wan), self._waiting[0])
            self._waiting.remove(episode)
            return episode

    def _build(self, stack: contextlib.ExitStack, wan: Wan) -> Hotel:
        with self._builds:
            if self._stop.is_set():
                raise Interrupted
            return stack.enter_context(open_hotel(wan, self._install))

    def _play(self, pair: _Pair, episode: Episode, pace: Pace) -> Observation:
        for _ in range(_MAX_PAIRS):
            try:
                hotel = pair.open(episode.wan)
                trial = Trial(hotel, episode, pace, self._stop)
                page = trial.prepare()
                break
            except REFUSALS as error:
                problem = f"no pair is fit: {error}"
                self._echo(f"{episode.number:3} {problem.splitlines()[0]}")
                if pair.hotel:
                    self._keep_evidence(episode, "unfit", [problem], pair.hotel)
                pair.close()
        else:
            return Observation(episode, KINDS[episode.kind].harmless, error=problem)
        trial.play(page)
        observation = trial.observation
        if is_violation(observation):
            self._keep_evidence(
                episode, "violation", [describe(observation), observation.error, *trial.evidence], hotel
            )
        if observation.error or observation.unrecovered or observation.damage_after_undo:
            pair.close()
        elif observation.moved:
            # Without an operator's failover, the next move for health would wait a minute or more.
            with contextlib.suppress(ClusterError):
                hotel.active.call("failover")
        return observation

    def _keep_evidence(self, episode: Episode, prefix: str, parts: list[str], hotel: Hotel) -> None:
        path = self.directory / f"{prefix}-{episode.number}-{episode.kind}-{episode.side}.txt"
        path.write_text("\n\n".join([*parts, *map(_read_logs, hotel.lab.gateways)]))


class _Pair:
    """A worker's pair, which is built when it is needed."""

    def __init__(self, build: Callable[[contextlib.ExitStack, Wan], Hotel]) -> None:
        self.hotel: Hotel | None = None
        self._build = build
        self._stack = contextlib.ExitStack()

    def open(self, wan: Wan) -> Hotel:
        if self.hotel is None or self.hotel.lab.own_wan != (wan == "own"):
            self.close()
            self.hotel = self._build(self._stack, wan)
        return self.hotel

    def close(self) -> None:
        self.hotel = None
        self._stack.close()


def _read_logs(gateway: Gateway) -> str:
    logs = {name: gateway.log(name) for name in ("agent", "web", "sshd")}
    logs["postgres"] = gateway.postgres_in_place().log()
    with contextlib.suppress(ClusterError):
        logs["events"] = "\n".join(map(json.dumps, reversed(gateway.call("events")["events"])))
    return "\n".join(f"===== {gateway.node_name}, {name}\n{text[-_LOG_CHARACTERS:]}" for name, text in logs.items())
