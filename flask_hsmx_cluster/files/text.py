"""Texts about file replication, for the pages and the command line."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from ..services.text import SIGNS, Kind, Row
from ..text import status as words
from ..translate import gettext as _
from ..translate import ngettext


@dataclass(frozen=True)
class Question:
    """Deletions that await approval.

    :param name: the tree's name; ``text``: the question; ``examples``: some of the affected paths.
    """

    name: str
    text: str
    examples: tuple[str, ...]


@dataclass(frozen=True)
class FilesWords:
    """The status of file replication as text.

    :param remedy: what to do; may be empty.
    :param done: files that have arrived, of ``total``, while they are copied, else None.
    :param progress: how far the copy is, in words; may be empty.
    :param passive: this gateway pulls.
    """

    kind: Kind
    text: str
    remedy: str
    rows: tuple[Row, ...]
    questions: tuple[Question, ...]
    done: int | None
    total: int
    progress: str
    passive: bool

    @property
    def sign(self) -> str:
        return SIGNS[self.kind]


def describe(status: dict[str, Any]) -> FilesWords | None:
    """Return the status texts; None if no files are declared, or there is no peer."""
    files = status.get("files")
    if files is None or status["cluster"] is None or status["peer"] is None:
        return None
    peer, trees = status["peer"]["name"], files["trees"]
    kind, text, remedy = _headline(files, peer)
    progress = files["progress"] or {}
    known = bool(progress.get("of_files"))
    return FilesWords(
        kind, text, remedy, tuple(_row(tree, peer) for tree in trees), tuple(_questions(trees, peer)),
        progress["files"] if progress else None, progress.get("of_files", 0),
        _progress(progress) if known else "", files["role"] == "passive",
    )  # fmt: skip


def _headline(files: dict[str, Any], peer: str) -> tuple[Kind, str, str]:
    states = {tree["state"] for tree in files["trees"]}
    if files["problem"]:
        return "warn", _("The files are not kept as one: %(why)s", why=files["problem"]), files["remedy"]
    if "asks" in states:
        return "bad", _("Many files are gone on %(peer)s: nothing is deleted here before you allow it.", peer=peer), ""
    if "asks_there" in states:
        return "bad", _("Many files are gone here: %(peer)s deletes nothing before you allow it there.", peer=peer), ""
    if states & {"failed", "absent", "undeclared"}:
        return "warn", _("Not all files are the same on both gateways."), ""
    if "copying" in states:
        return "info", _("Files are being copied from %(peer)s.", peer=peer), ""
    if states == {"synchronised"}:
        return "ok", _("Both gateways have the same files."), ""
    return "info", _("Whether both gateways have the same files is being looked at."), ""


def _row(tree: dict[str, Any], peer: str) -> Row:
    count = ngettext("1 file, %(size)s", "%(n)s files, %(size)s", tree["files"], size=words.size(tree["size"]))
    state = tree["state"]
    by_state: dict[str, tuple[Kind, str]] = {
        "synchronised": ("ok", _("%(count)s, the same on %(peer)s", count=count, peer=peer)),
        "copying": ("info", _("%(count)s here, more are coming", count=count)),
        "behind": ("info", _("%(count)s here, not yet the same as on %(peer)s", count=count, peer=peer)),
        "asks": ("bad", _("%(n)s deletions wait for you", n=f"{tree['asks']:,}")),
        "asks_there": ("bad", _("%(n)s deletions wait for you on %(peer)s's own page Files", n=f"{tree['asks']:,}",
                                peer=peer)),
        "failed": ("warn", _("could not be copied: %(why)s", why=f"{tree['error']} {tree['remedy']}".strip())),
        "absent": ("warn", _("%(path)s is not there, or cannot be read", path=tree["path"])),
        "undeclared": ("warn", _("%(peer)s declares no files of this name", peer=peer)),
        "waiting": ("plain", _("nothing is known of %(peer)s's files yet", peer=peer)),
    }
    kind, text = by_state[state]
    if tree["unreadable_count"]:
        text += " · " + _("%(n)s cannot be read", n=f"{tree['unreadable_count']:,}")
        kind = "warn"
    if tree["left_out"]:
        text += " · " + _("%(n)s links, special or too large files are left out", n=f"{tree['left_out']:,}")
    if tree["aside"]:
        text += " · " + _("what this gateway had otherwise is kept in %(path)s", path=tree["aside"])
    return Row(kind, tree["name"], text)


def _questions(trees: list[dict[str, Any]], peer: str) -> Iterator[Question]:
    for tree in trees:
        if tree["asks"] and tree["state"] != "asks_there":
            text = _("%(peer)s no longer has %(n)s of the %(all)s files of %(name)s that are here. If they were "
                     "deleted there on purpose, allow it. If not, look there first: here they are safe.",
                     peer=peer, n=f"{tree['asks']:,}", all=f"{tree['of']:,}", name=tree["name"])  # fmt: skip
            yield Question(tree["name"], text, tuple(tree["examples"]))


def _progress(progress: dict[str, Any]) -> str:
    return _("%(name)s: %(done)s of %(all)s files, %(bytes)s of %(of)s", name=progress["tree"],
             done=f"{progress['files']:,}", all=f"{progress['of_files']:,}", bytes=words.size(progress["size"]),
             of=words.size(progress["of_size"]))  # fmt: skip
