"""Rehearsals in the agent: begins them, keeps both gateways' logbooks equal, and opens the weekly window."""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

from .. import user
from ..agent.cluster import Cluster
from ..agent.manager import DORMANT_S, Manager
from ..agent.scheduler import Periodic
from ..alarms import Alarm
from ..core.health.snapshot import Snapshot
from ..decision import reasons
from ..errors import ChecksFailed, ClusterError, Finding, RequestRefused
from ..linux.clock import boot_time_s, wall_time
from ..peer.rpc import NOT_UNDERSTOOD, PeerRPC
from ..replication.quarantine.admin import DataAdmin
from ..sentence import Sentence, joined
from ..values import Count, Json, max_length, write
from . import checks
from .gateways import ASK_TIMEOUT_S, OtherGateway, ThisGateway, from_peer, restarted
from .logbook import MAX_SHEETS, Book, Logbook
from .run import Run
from .sheet import MAX_TEXT, Sheet, SheetId
from .window import LAST_CHANCE, LENGTH, Window

JOB = "rehearsal"
#: The job's period while a rehearsal is under way, s.
WATCH_INTERVAL_S = 2.0
#: A rehearsal has failed if the gateway that conducts it does not answer for this long, s.
ABANDONED_S = 15.0
SHEETS_PER_MESSAGE = 4
#: The age of a role in the status is only this exact, s.
AGE_ERROR_S = 0.1
#: A window does not open if the gateways' clocks differ by more, s: one of them is wrong.
MAX_CLOCK_DIFFERENCE_S = 300.0


@dataclass(frozen=True)
class _Message:
    """What accompanies a book: the revisions of all sheets of the sender, and its wall clock."""

    has: Annotated[dict[SheetId, Count], max_length(MAX_SHEETS)]
    wall_s: float


@dataclass(frozen=True)
class _Wish:
    fail_back: bool | None


class RehearsalManager(Manager):
    """The verbs ``rehearsal*``. Its job wakes an idle agent once a minute.

    :param status: the verb ``status``.
    :param hand_over: the ordinary failover of an active gateway.
    :param soon: has a job run now.
    """

    def __init__(
        self,
        cluster: Cluster,
        rpc: PeerRPC,
        status: Callable[[], Json],
        hand_over: Callable[[], Json],
        data: DataAdmin | None,
        soon: Callable[[str], None],
    ) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._status = status
        self._data = data
        self._soon = soon
        self._here = ThisGateway(cluster, rpc, status, hand_over)
        self._there = OtherGateway(rpc)
        self._logbook = Logbook(Path(cluster.config.state_dir, "rehearsals.json"), self._cluster_id)
        self._beginning = threading.Lock()
        self._run: Run | None = None
        self._peer_has: dict[str, int] = {}
        self._agreed: tuple[str, Book] | None = None  # the other gateway's id, and the book that both have
        self._peer_problem: Finding | None = None
        self._heard_at = boot_time_s()
        self._clocks_differ_s = 0.0
        rpc.handle("rehearsals", self._on_exchange)
        rpc.handle("rehearsal_begin", lambda _sender, wish: {"id": self._begin(from_peer(_Wish, wish).fail_back).id})
        rpc.handle("rehearsal_stop", lambda _sender, _arguments: self._stop())

    def _cluster_id(self) -> str:
        revision_state = self._cluster.revision_state()
        return revision_state.applied.settings.cluster_id if revision_state else ""

    def _peer(self) -> tuple[str, str]:
        """Return the other gateway's id and name; empty if there is none."""
        revision_state = self._cluster.revision_state()
        peer = revision_state.applied.settings.peer_of(self._cluster.node_id) if revision_state else None
        return (peer.node_id, peer.name) if peer else ("", "")

    # -- verbs --------------------------------------------------------------------------------------------------

    def overview(self) -> Json:
        """Return whether a rehearsal could begin, the weekly window, and the sheets without their details."""
        book = self._logbook.book
        status = self._status()
        if self._peer()[0] and self._agreed is None:
            self._soon(JOB)  # a gateway that has just joined
        running = book.running()
        alarming = book.alarming()
        return {
            "obstacles": [finding.as_dict() for finding in self._obstacles(status)],
            "plan": self._plan(status),
            "running": running and running.id,
            "alarm": alarming and alarming.id,
            "window": self._window_status(book),
            "sheets": [
                {key: value for key, value in sheet.as_dict().items() if key not in ("moves", "services")}
                for sheet in book.sheets
            ],
        }

    def sheet(self, sheet_id: str = "") -> Json:
        """Return a sheet; without an id the newest one."""
        found = next((sheet for sheet in self._logbook.book.sheets if sheet_id in ("", sheet.id)), None)
        if found is None:
            raise RequestRefused(
                Sentence("There is no such rehearsal."),
                Sentence("The gateways keep the last %(count)s sheets.", count=MAX_SHEETS),
            )
        return found.as_dict()

    def begin(self, fail_back: bool | None = None) -> Json:
        """Check, and return the new sheet before the role moves. By default it fails back as :meth:`_plan` says."""
        if self._cluster.role() == "active":
            return self._begin(fail_back).as_dict()
        self._demand_no_obstacle()
        begun = self._rpc.ask("rehearsal_begin", 4 * ASK_TIMEOUT_S, repeatable=False, fail_back=fail_back)
        return self.sheet(str(begun.get("id")))

    def stop(self) -> Json:
        """Stop the rehearsal that is under way. It still fails back if that was wished."""
        if (running := self._logbook.book.running()) is not None and running.conductor != self._cluster.node_id:
            self._rpc.ask("rehearsal_stop", ASK_TIMEOUT_S)
        else:
            self._stop()
        return self.sheet()

    def allow(self, day: str, time: str, zone: str, fail_back: bool = True) -> Json:
        """Allow a rehearsal each week."""
        window = Window(day, time, zone, fail_back, user.current(), wall_time())
        opens = window.opening(datetime.now(UTC), self._logbook.book.used)
        return self._set_window(
            window,
            Sentence(
                "A weekly rehearsal was allowed. Its next window opens at %(time)s.", time=f"{opens:%Y-%m-%d %H:%M} UTC"
            ),
        )

    def disallow(self) -> Json:
        """Withdraw the weekly window."""
        return self._set_window(None, Sentence("The weekly rehearsal was switched off."))

    def dismiss(self) -> Json:
        """End the alarm of a failed rehearsal."""
        if (failed := self._logbook.book.alarming()) is None:
            raise RequestRefused(Sentence("There is no alarm to dismiss."))
        self._add(dismissed=failed.number, durable=True)
        text = Sentence("The alarm of rehearsal %(number)s was dismissed.", number=failed.number)
        self._cluster.store.record("rehearsal_dismissed", "info", text)
        return {"dismissed": failed.id, "delivered": self._share()}

    def _set_window(self, window: Window | None, text: str) -> Json:
        self._cluster.require_revision_state()
        # The clock orders changes that were made while the gateways could not reach each other.
        revision = max(self._logbook.book.window_revision + 1, int(time.time()))
        self._add(window=window, window_revision=revision, durable=True)
        self._cluster.store.record("rehearsal_window", "info", text)
        delivered = self._share()
        return {"window": self._window_status(self._logbook.book), "delivered": delivered}

    def _window_status(self, book: Book) -> Json | None:
        if book.window is None:
            return None
        opens = None
        with suppress(RequestRefused):  # it was allowed on a gateway that knows more zones
            opens = book.window.opening(datetime.now(UTC), book.used).isoformat()
        return {**write(book.window), "opens_at": opens}

    def _plan(self, status: Json) -> Json | None:
        """Return the names of the gateways, and whether to fail back by default.

        A requested failover suspends the automatic failback. So a rehearsal ends on the preferred gateway if that was
        about to take over anyway.
        """
        if status["peer"] is None:
            return None
        own = status["node"]
        peer = status["peer"]
        preference = status.get("preference")
        active, passive = (own, peer) if own["role"] == "active" else (peer, own)
        preferred = next((one["name"] for one in (own, peer) if preference and one["id"] == preference["node"]), "")
        returning = preference is not None and preference["left_s"] is not None
        return {
            "first": active["name"],
            "second": passive["name"],
            "preferred": preferred,
            "fail_back": not returning,
            "shared": self._shared(),
        }

    def _shared(self) -> bool:
        return self._data is not None and self._data.shared

    def amend_snapshot(self, snapshot: Snapshot) -> None:
        """Name a rehearsal as the reason of the role. The heartbeats know none."""
        node = snapshot["node"]
        if node["why"] != reasons.REQUESTED:
            return
        moved_at = boot_time_s() - node["since_s"]
        if self._logbook.was_running(moved_at - AGE_ERROR_S, moved_at + AGE_ERROR_S):
            snapshot["node"] = {**node, "why": Sentence("a rehearsal tested the failover")}

    def alarms(self) -> Iterator[Alarm]:
        if (failed := self._logbook.book.alarming()) is not None:
            then = Sentence("Then rehearse again, or dismiss this alarm on the rehearsal page.")
            yield Alarm("rehearsal", "warning", _failure(failed), joined([failed.remedy, then]))

    # -- conducting ---------------------------------------------------------------------------------------------

    def _obstacles(self, status: Json) -> Iterator[Finding]:
        if self._logbook.book.running() is not None:
            yield Finding("rehearsal", Sentence("Another rehearsal is under way."), Sentence("Wait until it ends."))
            return
        yield from checks.obstacles(status)
        if self._peer_problem is not None and self._peer_problem.key == "version" and status["peer"]:
            yield self._peer_problem

    def _demand_no_obstacle(self) -> Json:
        """Check both gateways, and return this one's status.

        :raises ChecksFailed: a rehearsal cannot begin.
        """
        self._share()
        status = self._status()
        found = list(self._obstacles(status)) or list(filter(None, [self._peer_problem]))
        if not found and (look := self._there.look()).obstacle:
            found = [Finding("peer", look.obstacle, look.remedy)]
        if found:
            raise ChecksFailed(found, Sentence("The rehearsal did not begin. %(why)s", why=found[0].text))
        return status

    def _begin(self, fail_back: bool | None, opening: str = "") -> Sheet:
        """Begin a rehearsal. Only the active gateway does, so two cannot begin at once.

        :param opening: the weekly window that it uses up.
        """
        with self._beginning:
            plan = self._plan(self._demand_no_obstacle())
            if plan is None or self._cluster.role() != "active":
                raise RequestRefused(Sentence("The role has just moved."), Sentence("Try again."))
            book = self._logbook.book
            if opening and (opening in book.used or book.window is None):  # the other gateway knew better
                raise RequestRefused(Sentence("This window is not open any more."))
            if opening and plan["preferred"]:
                fail_back = None  # nobody is there to decide against the preferred gateway
            sheet = self._new_sheet(plan["fail_back"] if fail_back is None else fail_back, bool(opening))
            self._run = run = Run(sheet, self._here, self._there, self._compare, self._publish)
            try:
                self._add(sheets=(sheet,), used=(opening,) if opening else (), durable=True)
                self._exchange()  # after the failover, the other gateway shows the sheet and knows the window as used
            except ClusterError as error:
                self._run = None
                if self._logbook.book.running():
                    self._fail(sheet, error.message, error.remedy)
                raise
        text = Sentence("Rehearsal %(number)s began.", number=sheet.number)
        evidence = [Sentence("The weekly window is open")] if opening else []
        self._cluster.store.record("rehearsal_begun", "info", text, evidence)
        threading.Thread(target=self._conduct, args=(run,), name="rehearsal", daemon=True).start()
        return sheet

    def _new_sheet(self, fail_back: bool, weekly: bool) -> Sheet:
        book = self._logbook.book
        by = book.window.by if weekly and book.window else user.current()
        return Sheet(
            secrets.token_hex(4),
            book.sheets[0].number + 1 if book.sheets else 1,
            wall_time(),
            self._cluster.node_id,
            self._cluster.config.node_name,
            self._peer()[1],
            by,
            weekly,
            fail_back,
            self._shared(),
        )

    def _conduct(self, run: Run) -> None:
        try:
            with user.acting(run.sheet.by):
                self._end(run.conduct())
        finally:
            if self._run is run:
                self._run = None

    def _compare(self, begin: bool) -> Json:
        assert self._data is not None
        return dict(self._data.ask_passive("data_verify") if begin else self._data.ask_passive("data_look")["verify"])

    def _stop(self) -> Json:
        if (run := self._run) is None:
            raise RequestRefused(Sentence("No rehearsal is under way."))
        run.stopped.set()
        self._cluster.store.record(
            "rehearsal_stopped", "info", Sentence("Rehearsal %(number)s was stopped.", number=run.sheet.number)
        )
        return {}

    def _revised(self, sheet: Sheet) -> Sheet:
        # The conductor counts in twos, so its next revision is above the one with which the other gateway gives up.
        return replace(sheet, revision=sheet.revision + (2 if sheet.conductor == self._cluster.node_id else 1))

    def _publish(self, sheet: Sheet) -> Sheet:
        self._add(sheets=(sheet := self._revised(sheet),))
        self._soon(JOB)  # no step waits for the other gateway's copy
        return sheet

    def _end(self, sheet: Sheet) -> None:
        store = self._cluster.store
        longest = sheet.longest()
        evidence = [Sentence("Longest outage: %(ms)s ms", ms=f"{longest.ms:.0f}")] if longest else []
        if sheet.result == "failed":
            store.record("rehearsal_failed", "warning", _failure(sheet), evidence)
        elif sheet.result == "passed":
            store.record(
                "rehearsal_passed", "info", Sentence("Rehearsal %(number)s passed.", number=sheet.number), evidence
            )
        self._add(sheets=(self._revised(replace(sheet, ended_at=wall_time())),))
        self._share()

    def _fail(self, sheet: Sheet, cause: str, remedy: str) -> None:
        self._end(
            replace(
                sheet,
                result="failed",
                failed_step=sheet.failed_step or sheet.step,
                cause=sheet.cause or cause[:MAX_TEXT],
                remedy=sheet.remedy or remedy[:MAX_TEXT],
            )
        )

    # -- the job ------------------------------------------------------------------------------------------------

    def periodic_jobs(self) -> Periodic:
        return {JOB: (lambda: WATCH_INTERVAL_S if self._logbook.book.running() else DORMANT_S, self.tend)}

    def tend(self) -> str:
        """Bring the other gateway up to date, end a rehearsal that nobody conducts, and use an open window."""
        book = self._logbook.book
        peer = self._peer()[0]
        if peer and (book.running() or self._agreed != (peer, book)):
            self._share()
        with self._beginning:
            conducted = self._run is not None  # read first: a run clears it after its last revision
            running = self._logbook.book.running()
            if running is not None and running.conductor == self._cluster.node_id:
                if not conducted:
                    self._fail(running, restarted(running.first), Sentence("See the agent's log."))
            elif running is not None and (running.conductor != peer or boot_time_s() - self._heard_at > ABANDONED_S):
                self._fail(running, *_unheard(running.first))
        return "a rehearsal is under way" if running else self._use_window(datetime.now(UTC))

    def _use_window(self, now: datetime) -> str:
        book = self._logbook.book
        if book.window is None:
            return "no weekly window"
        opens = book.window.opening(now, book.used)
        if now < opens or self._cluster.role() != "active":
            return f"the next window opens at {opens.isoformat()}"
        try:
            if self._share() and abs(self._clocks_differ_s) > MAX_CLOCK_DIFFERENCE_S:
                raise RequestRefused(
                    Sentence("The rehearsal did not begin, because the gateways' clocks differ."),
                    Sentence("Set both clocks, best with NTP."),
                )
            self._begin(book.window.fail_back, opens.isoformat())
        except ClusterError as error:
            book = self._logbook.book
            if now >= opens + LENGTH - LAST_CHANCE and book.window and opens.isoformat() not in book.used:
                self._add(used=(opens.isoformat(),))
                self._fail(self._new_sheet(book.window.fail_back, weekly=True), error.message, error.remedy)
            return error.message
        return "a rehearsal has begun"

    # -- the other gateway's logbook ------------------------------------------------------------------------------

    def _add(self, durable: bool = False, **news: Any) -> None:
        self._logbook.add(Book(self._cluster_id(), **news), durable)

    def _share(self) -> bool:
        """Exchange the logbooks, and return whether that worked. After a failure the job tries again."""
        try:
            self._exchange()
        except ClusterError as error:
            self._peer_problem = Finding("peer", error.message, error.remedy)
            if error.message == NOT_UNDERSTOOD:
                self._peer_problem = Finding(
                    "version",
                    Sentence("The other gateway's version cannot rehearse."),
                    Sentence("Upgrade the extension on the other gateway."),
                )
            return False
        return True

    def _exchange(self) -> None:
        for _ in range(2 + MAX_SHEETS // SHEETS_PER_MESSAGE):
            sent = self._logbook.book
            self._take(self._rpc.ask("rehearsals", ASK_TIMEOUT_S, **self._message(sent)))
            if self._logbook.book == sent and self._peer_has == _revisions(sent):
                self._agreed = self._peer()[0], sent
                return

    def _on_exchange(self, _sender: str, message: Json) -> Json:
        before = self._logbook.book.running()
        self._take(message)
        if before is None and self._logbook.book.running():
            self._soon(JOB)  # it watches the conductor from now on
        return self._message(self._logbook.book)

    def _message(self, book: Book) -> Json:
        """Return the book with only those sheets that the other gateway lacks."""
        has = self._peer_has
        lacking = tuple(sheet for sheet in book.sheets if has.get(sheet.id, -1) < sheet.revision)
        return {
            "book": replace(book, sheets=lacking[:SHEETS_PER_MESSAGE]).as_json(),
            "has": _revisions(book),
            "wall_s": time.time(),
        }

    def _take(self, data: Json) -> None:
        message = from_peer(_Message, data)
        book = from_peer(Book.from_json, data.get("book"))
        if book.cluster_id == self._cluster_id():
            self._logbook.add(book)
        self._peer_has = message.has
        self._clocks_differ_s = message.wall_s - time.time()
        self._peer_problem = None
        self._heard_at = boot_time_s()


def _revisions(book: Book) -> dict[str, int]:
    return {sheet.id: sheet.revision for sheet in book.sheets}


def _failure(sheet: Sheet) -> Sentence:
    return Sentence("Rehearsal %(number)s failed. %(cause)s", number=sheet.number, cause=sheet.cause)


def _unheard(name: str) -> tuple[str, str]:
    return (
        Sentence("%(name)s stopped answering during the rehearsal.", name=name),
        Sentence("Check whether %(name)s is on, and whether its agent and its web app run.", name=name),
    )
