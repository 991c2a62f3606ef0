"""The loop's non-blocking clients of three workers: database, services and arbiter."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection
from typing import Any

from ..agent.workers import ReplicatorProcess, WorkerProcess, understood
from ..decision import events
from ..decision.events import Severity
from ..decision.model import ArbiterReply, ArbiterUse, Term, Timing
from ..decision.takeover import YIELD_MOST_S
from ..linux.clock import boot_time_s
from ..logs import Trouble

log = logging.getLogger(__name__)
#: The right to write ends this much before the lease of the addresses, s (rule 14).
ENDS_EARLIER_S = 0.1
#: Open transactions get this long to end in a hand-over, s.
PATIENCE_S = 0.1
Record = Callable[[str, Severity, str, tuple[str, ...]], None]
#: The stages, as the process of what follows the role knows them.
BEFORE_ACTIVE, ACTIVE, BEFORE_PASSIVE, PASSIVE = "before_active", "after_active", "before_passive", "after_passive"
#: The word is kept so much longer than any address could be, s: a leader of etcd that was just deposed, and does not
#: know it yet, may answer a renewal that the new one does not count.
KEPT_LONGER_S = 2
#: Characters of why it does not answer.
MOST_TEXT = 400
WORDS = {"granted": ArbiterReply.GRANTED, "denied": ArbiterReply.DENIED, "silent": ArbiterReply.SILENT}


class DatabaseClient:
    """Never waits.

    :param link: the replicator; without one, or while it shares nothing, the database is not shared.
    :param synchronous: commits are to wait for the other gateway.
    """

    def __init__(self, link: ReplicatorProcess | None, synchronous: bool = True) -> None:
        self._link = link
        self.synchronous = synchronous
        self._term = Term(0, "")  #: of the reign for which the right to write was asked last
        self._granted = Term(0, "")  #: of the reign of which the core was told that it may write
        #: how the other gateway's database follows, as it was told last
        self.follower: dict[str, Any] = {}
        self._trouble: dict[str, Trouble] = {}  # by verb: some are repeated with each heartbeat

    @property
    def shared(self) -> bool:
        return self._link is not None and self._link.shared

    def fileno(self) -> int | None:
        return self._link.fileno() if self._link else None

    def promote(self, term: Term, lease_s: float) -> bool:
        """Ask for the right to write; False if nobody can be asked."""
        self._term = term
        return self._send("promote", term=term.counter, until_s=boot_time_s() + lease_s - ENDS_EARLIER_S)

    def renew(self, term: Term, lease_s: float) -> bool:
        """Extend the right to write, together with the addresses' lease; where there is none, it is asked for."""
        self._term = term
        return self._send("renew", term=term.counter, until_s=boot_time_s() + lease_s - ENDS_EARLIER_S)

    def keep(self, term: Term, lease_s: float) -> bool:
        """Extend the right to write over a restart of this agent; it is not asked for where there is none."""
        return self._send("keep", term=term.counter, until_s=boot_time_s() + lease_s - ENDS_EARLIER_S)

    def give_up(self) -> bool:
        """Ask to refuse writes and to wait until the other gateway has the last one."""
        self._granted = Term(0, "")
        return self._send("yield", patience_s=PATIENCE_S, within_s=YIELD_MOST_S)

    def demote(self) -> bool:
        """Ask to make the database read-only."""
        self.follower, self._granted = {}, Term(0, "")
        return self._send("demote")

    def set_synchronous(self, on: bool) -> bool:
        """Ask to let commits wait for the other gateway, or no longer."""
        return self._send("set_synchronous", on=on)

    def receive(self) -> list[events.Event] | None:
        """Return what the answers mean for the core; None when the replicator has gone."""
        return understood(self._link, self._events)

    def _send(self, verb: str, **arguments: Any) -> bool:
        return self._link is not None and self._link.send(verb, **arguments)

    def _events(self, message: dict[str, Any]) -> list[events.Event]:
        if message.get("event") == "follower":
            self.follower = message
            return [events.FollowerSeen(bool(message["streaming"]), bool(message["caught_up"]))]
        ok, result = bool(message["ok"]), message.get("result") or {}
        text = "" if ok else str(message["error"]["message"])
        self._say(str(message["verb"]), text)
        match message["verb"]:
            case "promote" | "renew" if message["term"] != self._term.counter:
                return []  # of an earlier reign: it says nothing of this one
            case "promote":
                self._granted = self._term if ok else self._granted
                return [events.DataPromoted(self._term, ok, text), *_synchronous(result)]
            case "renew" if ok and (not result["renewed"] or self._granted != self._term):
                self._granted = self._term  # a right that an agent kept over its restart is one, too
                return [events.DataPromoted(self._term, True), *_synchronous(result)]
            case "keep":
                return [events.DataKept(ok and bool(result["kept"]))]
            case "yield":
                confirmed = ok and bool(result["confirmed"])
                return [events.DataYielded(confirmed, text or ("" if confirmed else "not within its time"))]
            case "set_synchronous":
                return [events.SynchronousSet(bool(result["on"]) if ok else None)]
        return []

    def _say(self, verb: str, problem: str) -> None:
        """Have the log tell of what fails; alarms tell people."""
        if problem:
            self._trouble.setdefault(verb, Trouble(log, f"The database takes {verb} again")).failed(
                f"The database refused {verb}: {problem}")
        elif verb in self._trouble:
            self._trouble[verb].over()


def _synchronous(result: dict[str, Any]) -> list[events.Event]:
    return [events.SynchronousSet(bool(result["synchronous"]))] if "synchronous" in result else []


# The heartbeat loop's hand on what follows the role: says at which stage this gateway is, hears when it is reached.


class ServicesProcess(WorkerProcess):
    """Starts the process of what follows the role (services, hooks) and talks to it."""

    MODULE = "flask_hsmx_cluster.services"
    NAME = WHAT = "The process of services and hooks"
    LOOK = "It is started again by itself; see the agent's log."


class ServicesClient:
    """Never waits.

    :param link: the process; without one nothing follows the role.
    :param record: writes to the event log.
    """

    def __init__(self, link: ServicesProcess | None, record: Record) -> None:
        self._link = link
        self._record = record
        self._stage, self._turn, self._reason, self._released = PASSIVE, 0, "", False
        self._term = Term(0, "")
        #: whether anything follows the role
        self.follow = False
        #: names of the host's checks that may move the role
        self.checks: tuple[str, ...] = ()
        #: the stages before addresses come or go for which there is anything to do
        self.awaited: Collection[str] = ()

    def fileno(self) -> int | None:
        return self._link.fileno() if self._link else None

    def go(self, stage: str, reason: str, term: Term, released: bool = False) -> bool:
        """Say that this gateway is at another stage; False if no answer is to be waited for.

        :param reason: why the role changes, in words.
        :param released: no other gateway can still run what belongs to the active one only.
        """
        self._stage, self._turn, self._reason, self._term = stage, self._turn + 1, reason, term
        self._released = released
        return self._tell(boot_time_s()) and stage in self.awaited

    def pet(self, at: float) -> None:
        """Say that the agent is alive, and again at which stage this gateway is.

        :param at: when the addresses' lease was about to be renewed, boot time in s.
        """
        self._tell(at)

    def receive(self) -> list[events.Event] | None:
        """Return what the answers mean for the core; None when the process has gone."""
        return understood(self._link, self._events)

    def _tell(self, at: float) -> bool:
        return self._link is not None and self._link.send(
            "stage", at, stage=self._stage, turn=self._turn, reason=self._reason, term=self._term.counter,
            released=self._released,
        )

    def _events(self, message: dict[str, Any]) -> list[events.Event]:
        if message["event"] == "failed":
            text, remedy = (str(message["error"][key]) for key in ("message", "remedy"))
            self._record("service_failed", "warning", text, (remedy,) if remedy else ())
        elif message["turn"] == self._turn and message["stage"] in (BEFORE_ACTIVE, BEFORE_PASSIVE):
            return [events.ServicesReady(self._term, message["stage"] == BEFORE_PASSIVE)]
        return []


# The heartbeat loop's hand on the process that talks to the arbiter. It never waits.


class ArbiterProcess(WorkerProcess):
    """Starts the process that talks to the arbiter."""

    MODULE = "flask_hsmx_cluster.arbiter"
    NAME = WHAT = "The process that talks to the arbiter"
    LOOK = "It is started again by itself; see the agent's log."


class ArbiterClient:
    """Asks, and takes the answers.

    :param link: the process; None where there is no arbiter.
    :param required: rather no gateway serves than two.
    """

    def __init__(self, link: ArbiterProcess | None, required: bool = False) -> None:
        self.link = link
        self.use = ArbiterUse.NONE if link is None else ArbiterUse.REQUIRED if required else ArbiterUse.ASKED
        self.answers: bool | None = None  #: whether it answered last; None: not known yet
        self.text = ""  #: why not, in words
        self.since = boot_time_s()  #: since when that is so, boot time in s

    def fileno(self) -> int | None:
        return self.link.fileno() if self.link else None

    def ask(self, turn: int, cluster: str, node: str, timing: Timing) -> bool:
        """Ask whether a gateway may serve; False if that cannot even be sent."""
        ttl_s = math.ceil(timing.give_up_s) + KEPT_LONGER_S
        key = f"/hsmx-cluster/{cluster}/active"
        return self.link is not None and self.link.send("ask", turn=turn, key=key, owner=node, ttl_s=ttl_s)

    def leave(self) -> None:
        """Give back what was granted. If that is not heard it ends by itself."""
        if self.link is not None:
            self.link.send("leave")

    def receive(self) -> list[events.Event] | None:
        """Return what the answers mean for the core; None when the process has gone."""
        found = understood(self.link, self._events)
        if found is None:
            self.seen(None, "its process is started again")
        return found

    def seen(self, answers: bool | None, text: str) -> None:
        """Note whether it answers."""
        if bool(answers) != bool(self.answers):  # a restart of the process does not end an absence
            self.since = boot_time_s()
        self.answers, self.text = answers, text

    def _events(self, message: dict[str, Any]) -> list[events.Event]:
        if message["event"] == "seen":
            self.seen(message["answers"] is True, str(message["text"])[:MOST_TEXT])
            return []
        word, at = WORDS[message["word"]], float(message["at"])
        if not 0 <= at <= boot_time_s():  # a proof from the future would never grow old
            raise ValueError(at)
        return [events.ArbiterAnswered(message["turn"], word, at)]
