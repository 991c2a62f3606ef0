"""The steps of one rehearsal. The gateway that is active at the beginning conducts all of them."""

from __future__ import annotations

import logging
import secrets
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Annotated, Any, Protocol

from ..errors import ClusterError, RequestRefused, cause_of
from ..linux.clock import boot_time_s
from ..sentence import Sentence, joined
from ..values import Json, Text, max_length
from .outage import Offset, ProbeRecord, Seconds, outage
from .sheet import (
    MAX_ADDRESSES,
    MAX_SERVICES,
    MAX_TABLES,
    MAX_TEXT,
    Comparison,
    Failover,
    ServiceResult,
    Sheet,
    Step,
    Words,
)

log = logging.getLogger(__name__)
#: The addresses are asked this long before a failover, s. The browser gets its page meanwhile.
LEAD_S = 1.0
#: An address has to answer without a gap for this long after a failover, s.
STEADY_S = 1.0
#: How long an address may stay silent, services may take to start, and the cluster to get ready again, s.
ANSWER_S = 5.0
SERVICES_S = 30.0
READY_S = 60.0
#: How long the comparison of the data may take, s.
COMPARE_S = 1800.0
#: How long the way back is tried after a failure, s. It is refused until the cluster is ready again.
RETURN_S = READY_S
POLL_S = 0.25
#: More gaps than this before a failover show a firewall that limits pings.
MAX_GAPS = 3


@dataclass(frozen=True)
class Look:
    """A gateway's state. ``obstacle`` and ``remedy`` are those of the first check that forbids a rehearsal."""

    role: Text
    obstacle: Words = ""
    remedy: Words = ""
    services: Annotated[tuple[ServiceResult, ...], max_length(MAX_SERVICES // 2)] = ()


@dataclass(frozen=True)
class ProbeReport:
    """A gateway's records, with its boot time. ``delay_s`` is that of the clock frames it has received."""

    now: Seconds
    records: Annotated[tuple[ProbeRecord, ...], max_length(MAX_ADDRESSES)]
    delay_s: Seconds | None = None


class GatewayAccess(Protocol):
    """This gateway or the other one. Each method may raise a :class:`ClusterError`."""

    def look(self) -> Look: ...

    def probe(self, token: int, unpinged: Collection[str]) -> None:
        """Begin to probe; token 0 ends it."""

    def read(self) -> ProbeReport: ...

    def hand_over(self) -> float:
        """Fail over to the other gateway, and return how long it took, ms. Refused unless this one is active."""


class _Stopped(Exception):
    """Somebody has stopped the rehearsal."""


class Run:
    """One rehearsal.

    :param compare: begins the comparison of the data if its argument is true, and returns its state.
    :param publish: stores each new state of the sheet on both gateways.
    """

    def __init__(
        self,
        sheet: Sheet,
        here: GatewayAccess,
        there: GatewayAccess,
        compare: Callable[[bool], Json],
        publish: Callable[[Sheet], Sheet],
    ) -> None:
        self.sheet = sheet
        self._here = here
        self._there = there
        self._compare = compare
        self._publish = publish
        self.stopped = self._ends_pause = threading.Event()
        self._offset = Offset()
        self._asked_to_move = False

    def conduct(self) -> Sheet:
        """Carry out all steps, and return the sheet with its result."""
        try:
            self._steps()
        except _Stopped:
            self._end_early(self.sheet.fail_back, result="stopped")
        except ClusterError as error:
            self._end_early(True, result="failed", cause=error.message[:MAX_TEXT], remedy=error.remedy[:MAX_TEXT])
        except Exception as error:
            log.exception("The rehearsal has failed")
            cause = Sentence("The rehearsal was cut short: %(cause)s.", cause=cause_of(error))[:MAX_TEXT]
            self._end_early(True, result="failed", cause=cause, remedy=Sentence("See the agent's log."))
        else:
            self.sheet = replace(self.sheet, result="passed")
        return replace(self.sheet, active=self._active())

    def _steps(self) -> None:
        here = self._here
        there = self._there
        first = self.sheet.first
        second = self.sheet.second
        self._note(step="failover")
        self._move(here, there, second)
        self._note(step="services")
        self._look_at_services(there, second)
        if self.sheet.shared:
            self._note(step="data")
            self._wait_until_ready()
            self._compare_data()
        if self.sheet.fail_back:
            self._note(step="failback")
            self._wait_until_ready()
            self._move(there, here, first)
            self._look_at_services(here, first)
        else:
            self._active_look(there, second)

    def _end_early(self, go_back: bool, result: Any, **cause: Any) -> None:
        """Give the role back to the gateway that served the guests before."""
        failed: Step = self.sheet.step
        self._note(failed_step=failed, **cause)
        if go_back and self._asked_to_move:
            self._note(step="failback")
            self._ends_pause = threading.Event()  # nobody stops the way back
            self._wait(self._go_back, RETURN_S)
        self.sheet = replace(self.sheet, result=result)

    def _go_back(self) -> bool:
        with suppress(ClusterError):  # if the other gateway is dead, this one takes over automatically
            if self._here.look().role != "active":
                self._there.hand_over()
            return True
        return False

    def _active(self) -> str:
        for gateway, name in ((self._here, self.sheet.first), (self._there, self.sheet.second)):
            with suppress(ClusterError):
                if gateway.look().role == "active":
                    return name
        return ""

    def _note(self, **changes: Any) -> None:
        self.sheet = self._publish(replace(self.sheet, **changes))

    def _pause(self, seconds: float) -> None:
        if self._ends_pause.wait(seconds):
            raise _Stopped

    def _wait(self, done: Callable[[], bool], limit_s: float) -> bool:
        """Return whether a condition came true in time."""
        ends = boot_time_s() + limit_s
        while not done():
            if boot_time_s() >= ends:
                return False
            self._pause(POLL_S)
        return True

    # -- the failover -------------------------------------------------------------------------------------------

    def _move(self, giver: GatewayAccess, taker: GatewayAccess, to: str) -> None:
        """Fail over, and measure it. The taker asks before the failover, and the giver after it."""
        token = 1 + secrets.randbelow(2**32 - 1)
        self._offset = Offset()
        try:
            taker.probe(token, ())
            self._pause(LEAD_S / 2)
            unpinged = [one.address for one in self._read(taker) if not one.answers() or len(one.spans) > 1 + MAX_GAPS]
            for gateway in (taker, giver):
                gateway.probe(token, unpinged)
            self._pause(LEAD_S)
            self._asked_to_move = True
            move = Failover(to, giver.hand_over())
            self.sheet = replace(self.sheet, moves=(*self.sheet.moves, move))
            before = self._read(taker)

            def answered() -> bool:
                pairs = zip(before, self._read(giver), strict=False)
                return all(late.steady_s() >= STEADY_S for early, late in pairs if early.spans and late.method)

            self._wait(answered, ANSWER_S + STEADY_S)
            before = self._read(taker)
            after = self._read(giver)
        finally:
            for gateway in (self._here, self._there):
                with suppress(ClusterError):  # a prober also ends automatically
                    gateway.probe(0, ())
        ahead_s = self._offset.middle if giver is self._there else -self._offset.middle
        outages = tuple(
            outage(early, late, ahead_s, self._offset.error) for early, late in zip(before, after, strict=False)
        )
        self._note(moves=(*self.sheet.moves[:-1], replace(move, outages=outages)))
        self._active_look(taker, to)
        if silent := next((found for found in outages if not found.ended), None):
            raise RequestRefused(
                Sentence("%(address)s did not answer after the failover to %(name)s.", address=silent.address, name=to),
                Sentence(
                    "Check the cable, the switch port and the firewall of %(name)s on %(port)s.",
                    name=to,
                    port=silent.port,
                ),
            )

    def _read(self, gateway: GatewayAccess) -> tuple[ProbeRecord, ...]:
        """Return a gateway's records, and narrow the offset of the clocks."""
        sent = boot_time_s()
        reading = gateway.read()
        offset = self._offset
        delay_s = reading.delay_s
        if gateway is self._there:
            offset = offset.after_outgoing(reading.now - sent).after_incoming(boot_time_s() - reading.now)
            self._offset = offset if delay_s is None else offset.after_outgoing(delay_s)
        elif delay_s is not None:
            self._offset = offset.after_incoming(delay_s)
        return reading.records

    def _active_look(self, gateway: GatewayAccess, name: str) -> Look:
        """Return the state of the gateway that should be active."""
        look = gateway.look()
        if look.role != "active":
            raise RequestRefused(
                Sentence("%(name)s lost the active role during the rehearsal.", name=name),
                Sentence("The events say why."),
            )
        return look

    def _wait_until_ready(self) -> None:
        """Wait until the former active gateway follows."""
        if not self._wait(lambda: not self._active_look(self._there, self.sheet.second).obstacle, READY_S):
            look = self._there.look()
            raise RequestRefused(
                Sentence("The cluster did not get ready again after the failover. %(why)s", why=look.obstacle),
                look.remedy,
            )

    # -- services and data --------------------------------------------------------------------------------------

    def _look_at_services(self, gateway: GatewayAccess, name: str) -> None:
        earlier = self.sheet.services
        found = list[ServiceResult]()

        def judged() -> bool:
            found[:] = self._active_look(gateway, name).services
            return not found or found[0].state != "pending"  # faults come first

        try:
            self._wait(judged, SERVICES_S)
        finally:
            self._note(services=(*earlier, *found))
        if found and found[0].state != "good":
            cause = Sentence("%(service)s did not work on %(name)s.", service=found[0].name, name=name)
            raise RequestRefused(
                joined([cause, found[0].problem]), Sentence("See the agent's log on %(name)s.", name=name)
            )

    def _compare_data(self) -> None:
        state = self._compare(True)

        def ended() -> bool:
            self._active_look(self._there, self.sheet.second)
            state.update(self._compare(False))
            return not state["under_way"]

        if not self._wait(ended, COMPARE_S):
            raise RequestRefused(
                Sentence("The comparison of the data took too long."),
                Sentence("It goes on. Its own page shows the result."),
            )
        if state["result"] is None:
            raise RequestRefused(
                joined([Sentence("The data could not be compared."), state["error"]]), state.get("remedy", "")
            )
        tables = state["result"]["tables"]
        if problem := next((table for table in tables if table.get("problem") and not table["differing"]), None):
            cause = joined([problem["table"], problem["problem"]], ": ")
            raise RequestRefused(joined([Sentence("The data could not be compared."), cause]))
        differing = [
            table["table"]
            for table in tables
            if table["differing"] or table["incomplete"] or not (table["equal"] or table["unsettled"])
        ]
        self._note(
            data=Comparison(
                not differing,
                len(tables),
                sum(table["rows"] for table in tables),
                sum(table["unsettled"] for table in tables),
                tuple(differing[:MAX_TABLES]),
            )
        )
        if differing:
            raise RequestRefused(
                Sentence("The data of the two gateways differs."),
                Sentence("Compare the data on its own page, which lists the rows."),
            )
