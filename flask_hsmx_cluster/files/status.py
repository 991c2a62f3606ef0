"""The status of both gateways' files."""

from __future__ import annotations

import threading
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ..sentence import Sentence
from .api import LastPass, TreeStatus
from .peer_api import TreeDetails
from .worker_api import PullResultJson, WorkerReport

#: A tree that still differs after a pass is pulled again after this time, s.
AGAIN_S = 10.0
#: How long a tree is expected to differ after a change, and the period of pulls while changes continue, s.
IN_FLUX_S = 2.0
IN_FLUX_AGAIN_S = 300.0
ACCESS_REMEDY = Sentence(
    "Give the agent's user read and write access, and add the directory to ReadWritePaths of the agent's systemd unit."
)


@dataclass
class Seen:
    """The last known state of both gateways' files.

    :param shown: the worker's last report.
    :param there: the peer's digests, by tree.
    :param details: what else the peer reports, by tree.
    :param peer_has_none: the peer declares no directories.
    :param questions: the number of deletions that await approval on the peer, by tree.
    """

    shown: WorkerReport = field(default_factory=lambda: WorkerReport())
    there: dict[str, str] = field(default_factory=dict)
    details: Mapping[str, TreeDetails] = field(default_factory=dict)
    peer_has_none: bool = False
    questions: Mapping[str, int] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)
    _equal: dict[str, bool] = field(default_factory=dict)
    _unlike: dict[str, float] = field(default_factory=dict)
    _alike_at: dict[str, str] = field(default_factory=dict)
    _pulled_at: dict[str, float] = field(default_factory=dict)
    _reported_at: dict[str, float] = field(default_factory=dict)

    def compared(self, equal: dict[str, bool], now: float, wall: str) -> None:
        """Take note of a comparison.

        :param now: boot time, s; ``wall``: the same for people.
        """
        for name, same in equal.items():
            if same:
                self._unlike.pop(name, None)
                self._alike_at[name] = wall
            else:
                self._unlike.setdefault(name, now)
        self._equal = dict(equal)

    def matches(self, name: str) -> bool:
        """Return whether the last reports of both gateways show the same names, contents and modes."""
        here = self.shown["trees"].get(name)
        if not here or not here["digest"] or here["digest"] != self.there.get(name):
            return False
        return name not in self.details or self.details[name].modes == here.get("modes")

    def changed(self, names: Iterable[str]) -> None:
        """Take note that something changed on one gateway: whether both are alike is not known until compared."""
        for name in names:
            self._equal[name] = False

    def reported(self, names: Iterable[str], now: float) -> None:
        """Record that the peer has reported changes, which are being pulled."""
        self._reported_at.update(dict.fromkeys(names, now))

    def is_alike(self, name: str) -> bool:
        """Return whether both had the same when that was last looked at."""
        return self._equal.get(name, False)

    def unlike_since(self, name: str) -> float:
        """Return since when a tree differs, boot time in s; infinity: it does not."""
        return self._unlike.get(name, float("inf"))

    def alike_at(self, name: str) -> str:
        """Return when both last had the same, for people; empty: not yet."""
        return self._alike_at.get(name, "")

    def may_pull(self, name: str, now: float) -> bool:
        """Return whether it is time to pull a tree that differs once more, and take note that it is pulled."""
        pulled_at = self._pulled_at.get(name, float("-inf"))
        in_flux = now - self._reported_at.get(name, float("-inf")) < IN_FLUX_S
        if now - pulled_at < AGAIN_S or (in_flux and now - max(pulled_at, self.unlike_since(name)) < IN_FLUX_AGAIN_S):
            return False
        self._pulled_at[name] = now
        return True


def tree_state(name: str, path: str, role: str, seen: Seen, now: float) -> TreeStatus:
    """Return the status of a tree.

    Its ``state`` is ``synchronised`` (both digests are the same), ``copying``, ``asks`` (an operator), ``asks_there``
    (an operator, on the other gateway), ``failed``, ``behind``, ``absent`` (here), ``undeclared`` (there) or
    ``waiting`` (nothing is known of the other gateway yet).
    """
    here = seen.shown.get("trees", {}).get(name)
    result = seen.shown.get("results", {}).get(name) or {}
    progress = seen.shown.get("progress")
    passive = role == "passive"
    error = result.get("error", "")
    remedy = result.get("remedy", "")
    recovers = bool(progress and progress["of_files"])  # a mere retry must not end the alarm
    if not error and result.get("partly") and not seen.is_alike(name):
        error = result["partly"]
        remedy = ACCESS_REMEDY
        recovers = False
    if here is None:
        state = "waiting"
    elif not here["digest"]:
        state = "absent"
    elif seen.peer_has_none:
        state = "undeclared"
    elif not seen.there:
        state = "waiting"
    elif name not in seen.there:
        state = "undeclared"
    elif passive and progress and progress["tree"] == name and (recovers or not error):
        state = "copying"
    elif passive and result.get("asks"):
        state = "asks"
    elif passive and error:
        state = "failed"
    elif role == "active" and seen.questions.get(name):
        state = "asks_there"
    else:
        state = "synchronised" if seen.is_alike(name) else "behind"
    return {
        "name": name,
        "path": path,
        "state": state,
        "files": here["files"] if here else 0,
        "size": here["size"] if here else 0,
        "left_out": here["left_out"] if here else 0,
        "unreadable": list(here["unreadable"]) if here else [],
        "unreadable_count": here["unreadable_count"] if here else 0,
        "alike_at": seen.alike_at(name),
        "asks": result.get("asks", 0) if passive else seen.questions.get(name, 0) if role == "active" else 0,
        "of": result.get("of", 0),
        "examples": list(result.get("examples", ())) if passive else [],
        "error": error if passive else "",
        "remedy": remedy if passive else "",
        "aside": result.get("aside", "") if passive else "",
        "last": _last_pass(result, now) if passive and result.get("at") else None,
    }


def _last_pass(result: PullResultJson, now: float) -> LastPass:
    return {
        "ago_s": round(now - result["at"], 1),
        "seconds": round(result["seconds"], 3),
        "files": result["files"],
        "size": result["size"],
        "deleted": result["deleted"],
        "whole": result["whole"],
        "host": result["host"],
    }
