"""Pulls: of a tree one pass after the other, each over the first way to the other gateway that works."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import shutil
import signal
import stat
import subprocess
import tempfile
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from ..errors import ClusterError
from ..linux.clock import boot_time_s
from . import dry_run
from .config import STAGING, TEMPORARY, Tree
from .rsync import Source, pull
from .state_files import StateFiles

log = logging.getLogger(__name__)
#: What rsync ends with: all is well; some could not be read, or has just gone; some was not deleted.
_WELL, _PARTLY, _GONE, _NOT_DELETED = 0, 23, 24, 25
#: Neither the way there nor the other gateway is at fault: our own disk, or what we asked for.
_OWN_FAULT = (1, 3, 4, 11, 13, 22)
_LONGEST_LINE = 16384
#: More changed paths than this are not remembered while they wait: the whole tree is looked at.
PATHS_MOST = 2000
#: So many trees are pulled at the same time, each over two connections at most. The other gateway lets 8 in.
PASSES_AT_ONCE = 4
#: What rsync says of a file that was cut while it was read, and its summary. That write is told, too.
_CUT = re.compile(rb"read errors mapping .*\(61\)$|failed verification|^rsync error: some files")


class NoWay(ClusterError):
    """The other gateway could not be reached this way, or the connection was lost."""


class Stopped(ClusterError):
    """The pass was ended: this gateway is not passive any more."""


@dataclass
class PullResult:
    """How the last pass of a tree went.

    :param at: its end, boot time in s; ``seconds``: how long it took.
    :param files: files that came; ``size``: their length, bytes; ``deleted``: files and directories.
    :param whole: the whole tree was looked at.
    :param error: why it failed; empty if it did not. ``remedy``: what to do.
    :param partly: what could not be copied, in rsync's words.
    :param asks: deletions that wait for an operator; ``of``: files here; ``examples``: some of them.
    :param aside: the directory where what was replaced or deleted is kept; empty: nothing was.
    """

    at: float = 0.0
    seconds: float = 0.0
    files: int = 0
    size: int = 0
    deleted: int = 0
    whole: bool = False
    error: str = ""
    remedy: str = ""
    partly: str = ""
    asks: int = 0
    of: int = 0
    examples: tuple[str, ...] = ()
    aside: str = ""
    host: str = ""

    def remember(self, former: PullResult | None) -> None:
        """Take over from the pass before what this one has not looked at."""
        if former is None:
            return
        if not self.whole:
            self.asks, self.of, self.examples = former.asks, former.of, former.examples
            self.partly = self.partly or former.partly
        if former.aside and os.path.isdir(former.aside):
            self.aside = self.aside or former.aside


@dataclass
class PullProgress:
    """How far a pass is. Of a whole pass all is known beforehand, of single files nothing is."""

    tree: str
    files: int = 0
    size: int = 0
    of_files: int = 0
    of_size: int = 0
    began_at: float = field(default_factory=boot_time_s)


class Puller:
    """Brings this gateway's copies up to date while it is passive.

    :param here: how many files there are in a tree now; waits until it was looked at.
    :param ended: called with a tree's name after each pass.
    """

    def __init__(
        self, rsync: str, places: StateFiles, here: Callable[[str], int], ended: Callable[[str], None] = lambda _: None
    ) -> None:
        self._rsync, self._places, self._here, self._ended = rsync, places, here, ended
        self._lock = threading.Condition()
        self._trees: dict[str, Tree] = {}
        self._sources: Sequence[Source] = ()
        self._wanted: dict[tuple[str, bool], set[str] | None] = {}  # by tree and whether whole, the oldest first
        self._repair: set[str] = set()
        self._fresh: set[str] = set()  # trees of which all was not taken over yet since this gateway is passive
        self._came: set[str] = set()  # those of them of which all has come, and deletions wait for an operator
        self._allowed: dict[str, int] = {}
        self._deleted: dict[str, list[tuple[float, int]]] = {}  # when how many were, of late
        self._new: dict[str, dict[str, float]] = {}  # the last files that came under a new name, and when
        self._passive = False
        self._processes: set[subprocess.Popen[bytes]] = set()
        self._under_way: dict[str, PullProgress] = {}
        self.results: dict[str, PullResult] = {}

    def configure(self, trees: Sequence[Tree], passive: bool) -> None:
        """Take over what is declared, and the role. Whatever is under way ends when this gateway is not passive."""
        with self._lock:
            if passive and not self._passive:
                self._fresh, self._came = {tree.name for tree in trees}, set()
                self._deleted.clear()
                self._new.clear()
                for result in self.results.values():
                    result.asks, result.error, result.remedy = 0, "", ""  # they were of another time
            self._trees, self._passive = {tree.name: tree for tree in trees}, passive
            if not passive:
                self.stop()

    def stop(self) -> None:
        """End whatever is under way, and pull no more until this gateway is said to be passive."""
        with self._lock:
            self._passive = False
            self._wanted.clear()
            self._allowed.clear()
            for process in self._processes:
                _end(process)

    def want(self, sources: Sequence[Source], trees: dict[str, list[str] | None], repair: bool = False) -> None:
        """Pull soon.

        :param trees: by name the paths that changed; None: the whole tree.
        :param repair: compare contents: lengths and times say that nothing differs, and it does.
        """
        with self._lock:
            if not self._passive:
                return
            self._sources = tuple(sources)
            for name in trees.keys() & self._trees.keys():
                # Named files keep a pass of their own: a whole one misses changes that leave length and second alone.
                paths = together(self._wanted.get((name, False), set()), trees[name])
                self._wanted[name, paths is None] = paths
                if repair:
                    self._repair.add(name)
            self._lock.notify_all()

    def allow(self, name: str, deletions: int) -> None:
        """Let the next pass of a tree delete so many files."""
        with self._lock:
            self._allowed[name] = deletions

    @property
    def busy(self) -> bool:
        """Whether a pass is under way or due."""
        return bool(self._under_way or self._wanted)

    def run(self) -> None:
        """Do one pass after the other, for ever. Several threads may."""
        while True:
            tree, paths, repair = self._next()
            name = tree.name
            began, result = boot_time_s(), PullResult(whole=paths is None)
            try:
                self._pass(tree, paths, repair, result)
            except Stopped:
                result.whole = False  # no fault, but not all was looked at
            except ClusterError as error:
                result.error, result.remedy = error.message, error.remedy
            except Exception as error:  # the next one may succeed
                log.exception("A pass of %s failed", name)
                result.error = f"{getattr(error, 'strerror', None) or error}"[:300]
            result.remember(self.results.get(name))
            result.at, result.seconds = boot_time_s(), boot_time_s() - began
            with self._lock:
                self.results[name] = result
                del self._under_way[name]
                self._lock.notify_all()
            self._ended(name)

    def _next(self) -> tuple[Tree, set[str] | None, bool]:
        """Wait for a pass that can begin; return its tree, its paths, and whether contents are compared."""
        with self._lock:
            while not (due := [key for key in self._wanted if key[0] not in self._under_way]):
                self._lock.wait()
            name, paths = due[0][0], self._wanted.pop(due[0])
            if name in self._fresh:
                paths = None
            if repair := paths is None and name in self._repair:
                self._repair.discard(name)
            self._under_way[name] = PullProgress(name)
            return self._trees[name], paths, repair

    def as_dict(self) -> dict[str, Any]:
        with self._lock:
            progress = next(iter(self._under_way.values()), None)  # the one that has lasted longest
        return {
            "results": {name: asdict(one) for name, one in list(self.results.items())},
            "progress": asdict(progress) if progress else None,
            "busy": self.busy,
        }

    # -- one pass ---------------------------------------------------------------------------------------------

    def _pass(self, tree: Tree, paths: set[str] | None, repair: bool, result: PullResult) -> None:
        failures = []
        for source in self._sources:
            try:
                self._prepare(tree)
                result.host = source.host
                if paths is None:
                    self._whole(tree, source, repair, result)
                else:
                    self._some(tree, source, paths, result)
                return
            except NoWay as error:  # what has arrived is kept, and another way goes on with it
                failures.append(f"{source.host}: {error.message}")
        why = "; ".join(failures) or "no link"
        raise ClusterError(f"The other gateway could not be reached for its files ({why}).",
                           "See whether its sshd, or its rsync daemon, answers, and the firewalls.")  # fmt: skip

    def _prepare(self, tree: Tree) -> None:
        root = Path(tree.path)
        if not root.is_dir():
            raise ClusterError(f"{tree.path} is no directory on this gateway.", "Make it, for the agent to write in.")
        temporary = root / TEMPORARY
        try:
            if temporary.is_symlink() or (temporary.exists() and temporary.stat().st_uid != os.geteuid()):
                raise ClusterError(f"{temporary} is not the agent's own.", "Remove it.")  # it may lead anywhere
            temporary.mkdir(mode=0o700, exist_ok=True)
            for former in temporary.iterdir():  # of a pass that was cut off
                former.unlink()
        except OSError as error:
            raise ClusterError(f"{tree.path} cannot be written: {error.strerror}.",
                               "Let the agent's user write there; see docs/files.md.") from None  # fmt: skip

    def _whole(self, tree: Tree, source: Source, repair: bool, result: PullResult) -> None:
        here, former = self._here(tree.name), self.results.get(tree.name)  # first: reading a tree writes its rules
        files = str(self._places.rules(tree)), str(self._places.protected(tree))
        dry = pull(self._rsync, source, tree, *files, dry=True, delete_most=10**9, checksum=repair)
        lines, named = self._dry_run(dry, tree, source, result)
        since = boot_time_s() - dry_run.DELETIONS_WITHIN_S
        new = {path for path, at in self._new.get(tree.name, {}).items() if at > since}
        plan = dry_run.planned(dry_run.without(named, lines), lambda name: _length(os.path.join(tree.path, name)), new)
        if not dry_run.has_room(plan.size, _free(tree.path)):
            raise ClusterError(f"There is no room for {plan.size:,} bytes of {tree.name}.", "Make room on the disk.")
        with self._lock:
            asks = dry_run.asks_first(
                plan.deleted_files, here, self._allowed.get(tree.name, 0), self._deleted_lately(tree.name),
                bool(former and former.asks),
            )  # fmt: skip
            progress = self._under_way[tree.name]
            progress.of_files, progress.of_size = plan.files, plan.size
        if asks:
            result.asks, result.of, result.examples = plan.deleted_files, here, plan.examples
        fresh = tree.name in self._fresh
        if not fresh:
            self._note_new(tree, plan.coming)
        keeps = fresh and not (asks and tree.name in self._came)  # what comes now replaces nothing of our own
        aside = self._places.new_aside(tree.name) if keeps else None
        if aside is not None and not _same_disk(tree.path, aside.parent) and not dry_run.has_room(
            plan.replaced, _free(str(aside.parent))
        ):
            raise ClusterError(
                f"There is no room for the {plan.replaced:,} bytes of {tree.name} that only this gateway has: they are "
                "kept aside before anything is overwritten.",
                f"Make room on the disk of {aside.parent}; what lies there may be moved elsewhere.",
            )
        if plan.files or plan.deletions:
            argv = pull(self._rsync, source, tree, *files, delete_most=0 if asks else plan.deletions,
                        aside=str(aside or ""), checksum=repair)  # fmt: skip
            self._carry_out(argv, tree, result)
        if aside is not None and aside.exists():
            result.aside = str(aside)
            self._places.bound_asides(tree.name)
        _sweep(tree)
        with self._lock:
            if asks and not result.partly:
                self._came.add(tree.name)
            elif not asks:
                self._fresh.discard(tree.name)
                if self._allowed.pop(tree.name, None) is None:
                    counted = min(result.deleted, plan.deleted_files)
                    self._deleted.setdefault(tree.name, []).append((boot_time_s(), counted))
                else:  # that was somebody's will
                    self._deleted.pop(tree.name, None)

    def _dry_run(self, dry: list[str], tree: Tree, source: Source, result: PullResult) -> tuple[list[str], set[str]]:
        """Return what a dry run says, and the named files that were pulled meanwhile: they do not wait for it."""
        if tree.name in self._fresh:  # what they replace is to be kept aside
            return list(self._lines(dry)), set()
        key, named = (tree.name, False), set[str]()
        with ThreadPoolExecutor(1, "dry run") as beside:
            lines = beside.submit(lambda: list(self._lines(dry)))
            lines.add_done_callback(lambda _: self._wake())
            while not lines.done():
                with self._lock:
                    self._lock.wait_for(lambda: lines.done() or key in self._wanted)
                    if tree.name in self._fresh:  # this gateway was active meanwhile
                        raise Stopped("ended")
                    paths = self._wanted.pop(key, None)
                if paths:
                    try:
                        self._some(tree, source, paths, result)
                    except NoWay:  # they go the next way
                        self.want(self._sources, {tree.name: sorted(paths)})
                        raise
                    named |= paths
                    self._ended(tree.name)
        return lines.result(), named

    def _wake(self) -> None:
        with self._lock:
            self._lock.notify_all()

    def _deleted_lately(self, name: str) -> int:
        since = boot_time_s() - dry_run.DELETIONS_WITHIN_S
        self._deleted[name] = [one for one in self._deleted.get(name, []) if one[0] > since]
        return sum(count for _at, count in self._deleted[name])

    def _note_new(self, tree: Tree, coming: Iterable[str]) -> None:
        """Remember a few new names. A rotation makes files that go again at once: nobody is asked about these."""
        new = {path: boot_time_s() for path in coming if not os.path.lexists(os.path.join(tree.path, path))}
        by_age = sorted((self._new.get(tree.name, {}) | new).items(), key=lambda one: one[1])
        self._new[tree.name] = dict(by_age[-dry_run.EVERYDAY :])

    def _some(self, tree: Tree, source: Source, paths: set[str], result: PullResult) -> None:
        files = str(self._places.rules(tree)), str(self._places.protected(tree))
        argv = pull(self._rsync, source, tree, *files, paths=True)
        self._note_new(tree, paths)
        self._carry_out(argv, tree, result, b"".join(os.fsencode(path) + b"\0" for path in sorted(paths)))

    def _carry_out(self, argv: list[str], tree: Tree, result: PullResult, given: bytes = b"") -> None:
        try:
            with contextlib.closing(self._lines(argv, given, result)) as lines:
                for line in lines:
                    if (how_far := dry_run.progress(line)) is not None:
                        self._arrived(tree, *how_far, result)
                    elif line.startswith("del.") and not line.endswith("/"):
                        result.deleted += 1
        except (NoWay, Stopped):
            raise  # what has arrived is gone on with
        except ClusterError:
            _sweep(tree)  # on a full disk halves would be in the way of everything else
            raise

    def _arrived(self, tree: Tree, files: int, size: int, result: PullResult) -> None:
        """Take note of how far a pass is; more may come than was told beforehand."""
        result.files, result.size = files, size
        progress = self._under_way[tree.name]
        progress.files, progress.size = files, size
        if not dry_run.has_room(0, _free(tree.path)):
            raise ClusterError(f"The copy of {tree.name} was ended: the disk is nearly full.", "Make room on the disk.")

    def _lines(
        self, argv: list[str], given: bytes = b"", result: PullResult | None = None
    ) -> Generator[str, None, None]:
        """Yield what rsync says.

        :raises NoWay: another way may work.
        :raises ClusterError: none would.
        """
        with tempfile.TemporaryFile() as errors, tempfile.TemporaryFile() as told:
            told.write(given)
            told.seek(0)
            with self._lock:
                if not self._passive:
                    raise Stopped("ended")
                process = subprocess.Popen(
                    ["setpriv", "--pdeathsig", "KILL", "--", *argv], stdin=told, stdout=subprocess.PIPE, stderr=errors,
                    env=_environment(), start_new_session=True,
                )  # fmt: skip
                self._processes.add(process)
            assert process.stdout is not None
            try:
                with process.stdout as output:
                    yield from _split(output.fileno())
                code = process.wait()
            finally:
                with self._lock:
                    _end(process)
                    self._processes.discard(process)
                process.wait()
            errors.seek(0)
            complaints = errors.read(4000)
        said = _words(complaints)
        if not self._passive:
            raise Stopped("ended")
        if code in (_PARTLY, _GONE) and result is not None:
            result.partly = said if code == _PARTLY and not all(map(_CUT.search, complaints.splitlines())) else ""
        elif code in _OWN_FAULT:
            raise ClusterError(f"The copy failed: {said}", "See the agent's log and the disk.")
        elif code not in (_WELL, _PARTLY, _GONE, _NOT_DELETED):
            raise NoWay(said or f"rsync ended with {code}")


def _end(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def _environment() -> dict[str, str]:
    """Return rsync's environment: without the host's own variables for rsync, which change what it does."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("RSYNC_")}
    return {**kept, "LC_ALL": "C"}


def together(waiting: set[str] | None, paths: list[str] | None) -> set[str] | None:
    """Return which paths are to be pulled if some wait and others have changed; None: the whole tree."""
    if waiting is None or paths is None or len(found := waiting.union(paths)) > PATHS_MOST:
        return None
    return found


def _sweep(tree: Tree) -> None:
    """Remove what passes have left where files wait: cut off for good, or of files that the other one has no more."""
    waiting = [tree.path]
    while waiting:  # however deep
        directory = waiting.pop()
        with contextlib.suppress(OSError), os.scandir(directory) as found:
            for one in found:
                if one.name == STAGING:
                    shutil.rmtree(one.path, ignore_errors=True)
                elif one.is_dir(follow_symlinks=False):
                    waiting.append(one.path)


def _split(descriptor: int) -> Iterator[str]:
    """Yield lines; progress ends with a carriage return. What is too long for a line is cut."""
    rest = b""
    while data := os.read(descriptor, 65536):
        *lines, rest = (rest + data).replace(b"\r", b"\n").split(b"\n")
        rest = rest[-_LONGEST_LINE:]
        yield from (line.decode(errors="replace") for line in lines if line)
    if rest:
        yield rest.decode(errors="replace")


def _words(said: bytes) -> str:
    lines = [line for line in said.decode(errors="replace").splitlines() if line.strip()]
    return "".join(filter(str.isprintable, "; ".join(lines)))[:400]


def _length(path: str) -> int:
    """Return the length of what is at a path, bytes; 0: no file is."""
    try:
        found = os.lstat(path)
    except (OSError, ValueError):
        return 0
    return found.st_size if stat.S_ISREG(found.st_mode) else 0


def _same_disk(one: str, other: Path) -> bool:
    """Return whether a file is moved from one to the other without a copy."""
    return os.stat(one).st_dev == os.stat(other).st_dev


def _free(path: str) -> int:
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize
