"""How an agent starts: its first terms, and the active term that outlives a restart.

The active term is kept in shared memory. A full or slow disk could hold an outdated term, which a restarted agent would
then continue.
"""

import contextlib
import json
import logging
import os
import secrets
import stat
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

from ...errors import ClusterError
from ..decision.model import MAX_TERM, RESTART_HOLD_S, Start, Term
from ..decision.terms import TERM_BLOCK
from ..health.data_freshness import DataFreshness
from ..i18n.sentence import Sentence
from ..linux import file_io
from ..linux.clock import machine_boot_id
from ..linux.file_io import MEMORY_LINK, SHARED_MEMORY
from ..store.background_writer import StoreWriter
from .data_freshness import convert_wall_time_to_boot_clock, recall_position

log = logging.getLogger(__name__)
#: Range from which a gateway whose disk is full draws its first term.
UNWRITTEN_TERMS = 1_000_000


@dataclass(frozen=True)
class ActiveTerm:
    """A term in which this gateway is active.

    :param term: the term's counter.
    :param node: this gateway's node id during the term.
    :param cluster: the cluster's id.
    :param asked: whether an operator made this gateway active.
    """

    term: int
    node: str
    cluster: str
    asked: bool = False


class ActiveTermFile:
    """Stores the current active term in a file, so that it survives a restart of the agent.

    :param path: the file, in a directory into which nobody else can write.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._boot_id = machine_boot_id()

    @classmethod
    def of(cls, state_dir: str | Path) -> ActiveTermFile:
        """Return the term memory of the gateway with this state directory."""
        return cls(_ensure_private_directory(Path(state_dir, MEMORY_LINK)) / "reign")

    def remember(self, term: ActiveTerm) -> None:
        """Remember a term, in place of an earlier one.

        :raises OSError: writing failed; nothing is remembered then.
        """
        try:
            file_io.write(self.path, json.dumps({**asdict(term), "boot_id": self._boot_id}))
        except OSError:
            with contextlib.suppress(OSError):
                self.path.unlink()
            raise

    def forget(self) -> None:
        """Remove the record.

        :raises OSError: it cannot be removed.
        """
        self.path.unlink(missing_ok=True)

    def recall(self, node: str, cluster: str) -> ActiveTerm | None:
        """Return the stored active term, if it belongs to this node, this cluster and this boot of the machine."""
        try:
            written = json.loads(self.path.read_bytes())
            term = ActiveTerm(written["term"], written["node"], written["cluster"], written["asked"])
            boot_id = written["boot_id"]
        except OSError, ValueError, KeyError, TypeError, RecursionError:
            return None
        valid = type(term.term) is int and 0 < term.term <= MAX_TERM and type(term.asked) is bool
        return term if valid and (boot_id, term.node, term.cluster) == (self._boot_id, node, cluster) else None


def _ensure_private_directory(link: Path) -> Path:
    """Return the private shared-memory directory that a symlink names. Create a new one if another user owns it.

    Shared memory is world-writable, so the name is unpredictable and the directory stays until reboot.
    """
    with contextlib.suppress(OSError):
        directory = link.readlink()
        directory.mkdir(0o700, exist_ok=True)
        status = directory.lstat()
        if stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid() and not status.st_mode & 0o077:
            return directory
    directory = SHARED_MEMORY / f"hsmx-cluster-{secrets.token_hex(16)}"
    try:
        directory.mkdir(0o700)
        link.unlink(missing_ok=True)
        link.symlink_to(directory)
    except OSError as error:
        log.warning("A restarted agent will release the virtual IPs first: %s", error)
    return directory


def reserve_initial_terms(writer: StoreWriter, draw: Callable[[int], int] = secrets.randbelow) -> tuple[int, int]:
    """Reserve this run's first term counters on disk, before any is needed. A restart skips unused counters.

    :param draw: returns a random number below its argument.
    :return: the first and the last one on disk.
    """
    before = writer.store.terms.highest_reserved()
    try:
        upto = min(before + TERM_BLOCK, MAX_TERM)
        writer.store.terms.reserve(upto)
        return before + 1, upto
    except ClusterError as error:
        # A full disk must not keep a gateway out of the cluster (hard case ``gates``).
        # A random offset keeps terms unique with high probability, and the core reports that they are not on disk.
        first = before + 1 + draw(UNWRITTEN_TERMS)
        writer.record(
            "terms_not_reserved", "critical", Sentence("No terms could be reserved: %(why)s", why=error.message)
        )
        return first, first - 1


def build_start_conditions(
    node: str,
    terms: tuple[int, int],
    last: ActiveTerm | None,
    valid_s: float,
    hold_s: float,
    data_freshness: DataFreshness,
    now: float,
    claim: bool = False,
    maintenance: bool = False,
) -> Start:
    """Return the core's start conditions after a boot, an agent restart, or the creation of a cluster.

    :param terms: the first and the last term counter that are reserved on disk.
    :param last: the term in which this gateway was active when its agent ended, since the machine started.
    :param valid_s: the remaining lease of the addresses, in seconds.
    :param hold_s: how long to listen after a boot of the machine, in seconds.
    """
    adopted = last if valid_s > 0 else None
    return Start(
        hold_s=min(hold_s, RESTART_HOLD_S) if last else hold_s,
        next_term=max(terms[0], last.term + 1 if last else 0),
        reserved_to=terms[1],
        adopt=Term(adopted.term, node) if adopted else None,
        adopt_until=now + valid_s,
        asked=adopted is not None and adopted.asked,
        claim=claim,
        maintenance=maintenance,
        served=recall_position(data_freshness),
        writes_waited=data_freshness.followed or (data_freshness.behind and not data_freshness.degraded_at),
        behind=data_freshness.followed or data_freshness.behind,
        lacks_copy=data_freshness.lacks_copy,
        awaits_reboot=data_freshness.awaits_reboot,
        degraded_since=convert_wall_time_to_boot_clock(data_freshness.degraded_at, now),
    )
