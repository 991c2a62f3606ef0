"""Turns the agent's status of file replication into translated texts, for :mod:`.web` and :mod:`.cli`."""

from collections.abc import Iterator
from dataclasses import dataclass

from ..core.health.status import Status
from ..core.health.text import SIGNS, Kind, Row, describe_separation
from ..core.i18n.formats import format_size
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import ngettext, number
from .api import STATUS, CopyProgress, FilesStatus, TreeStatus, identify_deletions

#: While no link joins the gateways, these states are out of date, and "waiting" is shown instead.
_NEED_A_LINK = ("synchronised", "copying", "behind", "failed")
FETCH_PENDING = Sentence("The last files of the gateway in maintenance have not been fetched yet.")
FETCH_ADVICE = Sentence("Do not install anything there yet, or its files may replace those that guests see.")


@dataclass(frozen=True)
class PendingDeletions:
    """File deletions that await the operator's approval.

    :param name: the name of the directory tree.
    :param text: the question that is shown to the operator.
    :param examples: some of the paths that would be deleted.
    :param seen: identifies these deletions, so that an outdated page approves no others.
    """

    name: str
    text: str
    examples: tuple[str, ...]
    seen: str


@dataclass(frozen=True)
class FilesSummary:
    """The status of file replication as text.

    :param remedy: what to do; may be empty.
    :param done: the number of files received, out of ``total``; None unless files are being copied.
    :param progress: how far the copy is, in words; may be empty.
    :param passive: whether this gateway is the passive one, which receives the files.
    """

    kind: Kind
    text: str
    remedy: str
    rows: tuple[Row, ...]
    questions: tuple[PendingDeletions, ...]
    done: int | None
    total: int
    progress: str
    passive: bool

    @property
    def sign(self) -> str:
        return SIGNS[self.kind]


def describe(status: Status) -> FilesSummary | None:
    """Return the status texts; None if no files are declared, or there is no peer."""
    files = STATUS.of(status)
    if files is None or status["cluster"] is None or status["peer"] is None:
        return None
    peer = status["peer"]["name"]
    trees = files["trees"]
    if separation := describe_separation(status):
        trees = [tree | {"state": "waiting"} if tree["state"] in _NEED_A_LINK else tree for tree in trees]
    kind, text, remedy = _describe_headline(files, peer, separation)
    progress = files["progress"]
    return FilesSummary(
        kind,
        text,
        remedy,
        tuple(_describe_tree(tree, peer) for tree in trees),
        tuple(_list_pending_approvals(trees, peer)),
        progress["files"] if progress else None,
        progress["of_files"] if progress else 0,
        _describe_progress(progress) if progress and progress["of_files"] else "",
        files["role"] == "passive",
    )


def is_fetch_pending(status: Status) -> bool:
    files = STATUS.of(status)
    return files is not None and files.get("fetch_pending", False)


def describe_pending_fetch(status: Status) -> str:
    """Return the warning for a maintenance that began before the fetch was over, or "".

    Both gateways show it, because a browser on the virtual IP reaches the other one after the failover.
    """
    peer = status["peer"]
    if status["node"]["role"] == "active":
        is_maintenance = peer is not None and peer["maintenance"] and peer["role"] == "passive"
    else:
        is_maintenance = status["node"]["maintenance_left_s"] is not None
    return f"{_(FETCH_PENDING)} {_(FETCH_ADVICE)}" if is_maintenance and is_fetch_pending(status) else ""


def _describe_headline(files: FilesStatus, peer: str, separation: str) -> tuple[Kind, str, str]:
    states = {tree["state"] for tree in files["trees"]}
    if files["problem"]:
        return "warn", _("Files are not replicated: %(why)s", why=files["problem"]), _(files["remedy"])
    if "asks" in states:
        return (
            "bad",
            _("Many files were deleted on %(peer)s. The copies here are kept until you approve.", peer=peer),
            "",
        )
    if "asks_there" in states:
        return (
            "bad",
            _("Many files were deleted here. %(peer)s keeps its copies until you approve there.", peer=peer),
            "",
        )
    if separation:
        return "warn", _("Files are not replicated: %(why)s", why=separation), ""
    if states & {"failed", "absent", "undeclared"}:
        return "warn", _("Some files differ between the gateways."), ""
    if "copying" in states:
        return "info", _("Files are being copied from %(peer)s.", peer=peer), ""
    if states == {"synchronised"}:
        return "ok", _("Both gateways have the same files."), ""
    return "info", _("The files of both gateways are being compared."), ""


def _describe_tree(tree: TreeStatus, peer: str) -> Row:
    count = ngettext("%(n)s file, %(size)s", "%(n)s files, %(size)s", tree["files"], size=format_size(tree["size"]))
    state = tree["state"]
    by_state: dict[str, tuple[Kind, str]] = {
        "synchronised": ("ok", _("%(count)s, identical on %(peer)s", count=count, peer=peer)),
        "copying": ("info", _("%(count)s here, more are being copied", count=count)),
        "behind": ("info", _("%(count)s here, not yet identical on %(peer)s", count=count, peer=peer)),
        "asks": ("bad", _("deletions awaiting your approval: %(n)s", n=number(tree["asks"]))),
        "asks_there": (
            "bad",
            _(
                "deletions awaiting your approval on the Files page of %(peer)s: %(n)s",
                n=number(tree["asks"]),
                peer=peer,
            ),
        ),
        "failed": ("warn", _("could not be copied: %(why)s", why=join_sentences([tree["error"], tree["remedy"]]))),
        "absent": ("warn", _("%(path)s is missing or not readable", path=tree["path"])),
        "undeclared": ("warn", _("%(peer)s does not declare this directory", peer=peer)),
        "waiting": ("plain", _("no report from %(peer)s yet", peer=peer)),
    }
    kind, text = by_state[state]
    if tree["unreadable_count"]:
        text += " · " + _("unreadable: %(n)s", n=number(tree["unreadable_count"]))
        kind = "warn"
    if tree["left_out"]:
        text += " · " + _("skipped links, special files and oversized files: %(n)s", n=number(tree["left_out"]))
    if local := tree.get("local_by_name"):
        text += " · " + _(
            "not copied because of their names: %(n)s, for example %(first)s",
            n=number(tree["local_by_name_count"]),
            first=local[0],
        )
    if tree["aside"]:
        text += " · " + _("this gateway's differing files are archived in %(path)s", path=tree["aside"])
    return Row(kind, tree["name"], text)


def _list_pending_approvals(trees: list[TreeStatus], peer: str) -> Iterator[PendingDeletions]:
    for tree in trees:
        if tree["asks"] and tree["state"] != "asks_there":
            text = _(
                "%(peer)s no longer has %(n)s of the %(all)s files in %(name)s. If they were deleted on purpose, "
                "approve the deletion. If not, investigate on %(peer)s first. Copies of %(kept)s missing files "
                "are safe here until you approve.",
                peer=peer,
                n=number(tree.get("gone", tree["asks"])),
                kept=number(tree["asks"]),
                all=number(tree["of"]),
                name=tree["name"],
            )
            seen = identify_deletions(tree["asks"], tree["examples"])
            yield PendingDeletions(tree["name"], text, tuple(tree["examples"]), seen)


def _describe_progress(progress: CopyProgress) -> str:
    return _(
        "%(name)s: %(done)s of %(all)s files, %(bytes)s of %(of)s",
        name=progress["tree"],
        done=number(progress["files"]),
        all=number(progress["of_files"]),
        bytes=format_size(progress["size"]),
        of=format_size(progress["of_size"]),
    )
