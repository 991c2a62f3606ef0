"""The steps of one rehearsal. The gateway that is active at the beginning conducts all of them."""

import logging
import secrets
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from ..core.i18n.sentence import Sentence, join_sentences
from ..core.linux.clock import boot_time_s
from ..core.node.peer import PeerRPC
from ..errors import ClusterError, RequestRefused, cause_of
from ..replication.verify.manager import ComparisonManager
from .local_gateway import LocalGateway
from .outage import ClockOffsetBounds, ProbeRecord, compute_outage
from .peer_api import GatewayState, GetGatewayState, GetProbeReport, HandOver, StartOrStopProbing
from .sheet import (
    MAX_TABLES,
    MAX_TEXT,
    ComparisonSummary,
    Failover,
    Result,
    ServiceResult,
    Sheet,
    Step,
)

log = logging.getLogger(__name__)
#: How long the addresses are probed before a failover, in seconds. The delay also lets the browser load its page.
PROBE_LEAD_S = 1.0
#: An address has to answer without a gap for this long after a failover, in seconds.
MIN_STEADY_S = 1.0
#: Timeouts for an address to answer, for services to start, and for the cluster to be ready again, in seconds.
ANSWER_TIMEOUT_S = 5.0
SERVICES_TIMEOUT_S = 30.0
READY_TIMEOUT_S = 60.0
#: How long the comparison of the data may take, in seconds.
COMPARE_TIMEOUT_S = 1800.0
#: How long the failback is tried after a failure, in seconds. It is refused until the cluster is ready again.
FAILBACK_TIMEOUT_S = READY_TIMEOUT_S
POLL_INTERVAL_S = 0.25
#: If an address misses pings more often than this before the failover, a firewall is assumed to rate-limit them.
MAX_GAPS = 3


#: A rehearsal sends its requests to either gateway in the same way.
Gateway = LocalGateway | PeerRPC


class _RehearsalStopped(Exception):
    """Somebody has stopped the rehearsal."""


class Run:
    """Runs the steps of one failover rehearsal.

    :param comparer: compares both gateways' databases. It is None if this gateway never shares a database.
    :param publish: a function that stores the rehearsal's progress on both gateways.
    :param record_failover: a function that puts a measured failover into the history.
    """

    def __init__(
        self,
        sheet: Sheet,
        local: Gateway,
        peer: Gateway,
        comparer: ComparisonManager | None,
        publish: Callable[[Sheet], Sheet],
        record_failover: Callable[[Failover], None],
    ) -> None:
        self.sheet = sheet
        self._local = local
        self._peer = peer
        self._comparer = comparer
        self._publish = publish
        self._record_failover = record_failover
        self.stopped = threading.Event()
        self._interrupt = self.stopped
        self._offset = ClockOffsetBounds()
        self._failover_requested = False

    def conduct(self) -> Sheet:
        """Carry out all steps of the rehearsal, and return its result."""
        try:
            self._run_steps()
        except _RehearsalStopped:
            self._end_early(self.sheet.fail_back, result="stopped")
        except ClusterError as error:
            self._end_early(True, result="failed", cause=error.message, remedy=error.remedy)
        except Exception as error:
            log.exception("The rehearsal has failed")
            cause = Sentence("The rehearsal was cut short: %(cause)s.", cause=cause_of(error))
            self._end_early(True, result="failed", cause=cause, remedy=Sentence("See the agent's log."))
        else:
            self.sheet = replace(self.sheet, result="passed")
        return replace(self.sheet, active=self._find_active_gateway_name())

    def _run_steps(self) -> None:
        self._enter_step("failover")
        self._fail_over(self._local, self._peer, self.sheet.second)
        self._enter_step("services")
        self._check_services(self._peer, self.sheet.second)
        if self.sheet.shared and self._comparer is not None:
            self._enter_step("data")
            self._wait_until_ready()
            self._compare_data(self._comparer)
        if self.sheet.fail_back:
            self._enter_step("failback")
            self._wait_until_ready()
            self._fail_over(self._peer, self._local, self.sheet.first)
            self._check_services(self._local, self.sheet.first)
        else:
            self._require_active(self._peer, self.sheet.second)

    def _end_early(self, fail_back: bool, result: Result, cause: str = "", remedy: str = "") -> None:
        """End a failed or stopped rehearsal, and give the role back to the previously active gateway."""
        self._publish_progress(
            replace(self.sheet, failed_step=self.sheet.step, cause=cause[:MAX_TEXT], remedy=remedy[:MAX_TEXT])
        )
        if fail_back and self._failover_requested:
            self._enter_step("failback")
            self._interrupt = threading.Event()  # a failback cannot be stopped
            self._wait_for(self._try_failback, FAILBACK_TIMEOUT_S)
        self.sheet = replace(self.sheet, result=result)

    def _try_failback(self) -> bool:
        with suppress(ClusterError):  # if the other gateway is dead, this one takes over automatically
            if self._local.send(GetGatewayState()).role != "active":
                self._peer.send(HandOver())
            return True
        return False

    def _find_active_gateway_name(self) -> str:
        for gateway, name in ((self._local, self.sheet.first), (self._peer, self.sheet.second)):
            with suppress(ClusterError):
                if gateway.send(GetGatewayState()).role == "active":
                    return name
        return ""

    def _enter_step(self, step: Step) -> None:
        self._publish_progress(replace(self.sheet, step=step))

    def _publish_progress(self, sheet: Sheet) -> None:
        self.sheet = self._publish(sheet)

    def _pause(self, seconds: float) -> None:
        if self._interrupt.wait(seconds):
            raise _RehearsalStopped

    def _wait_for(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Return whether a condition came true in time."""
        deadline = boot_time_s() + timeout_s
        while not condition():
            if boot_time_s() >= deadline:
                return False
            self._pause(POLL_INTERVAL_S)
        return True

    # -- the failover -------------------------------------------------------------------------------------------

    def _fail_over(self, old_active: Gateway, new_active: Gateway, to: str) -> None:
        """Fail over, and measure the outage.

        Whichever gateway is passive probes the addresses, first before the failover and then after it.
        """
        token = 1 + secrets.randbelow(2**32 - 1)
        self._offset = ClockOffsetBounds()
        try:
            new_active.send(StartOrStopProbing(token=token, unpinged=()))
            self._pause(PROBE_LEAD_S / 2)
            unpinged = tuple(
                record.address
                for record in self._fetch_probe_records(new_active)
                if not record.is_answering() or len(record.spans) > 1 + MAX_GAPS
            )
            for gateway in (new_active, old_active):
                gateway.send(StartOrStopProbing(token=token, unpinged=unpinged))
            self._pause(PROBE_LEAD_S)
            self._failover_requested = True
            move = Failover(to, old_active.send(HandOver())["took_ms"])
            self.sheet = replace(self.sheet, moves=(*self.sheet.moves, move))
            before = self._fetch_probe_records(new_active)

            def all_addresses_answer_steadily() -> bool:
                pairs = zip(before, self._fetch_probe_records(old_active), strict=False)
                return all(
                    late.answered_for_s() >= MIN_STEADY_S for early, late in pairs if early.spans and late.method
                )

            self._wait_for(all_addresses_answer_steadily, ANSWER_TIMEOUT_S + MIN_STEADY_S)
            before = self._fetch_probe_records(new_active)
            after = self._fetch_probe_records(old_active)
        finally:
            for gateway in (self._local, self._peer):
                with suppress(ClusterError):  # If this request fails, the prober still stops after its time limit.
                    gateway.send(StartOrStopProbing(token=0, unpinged=()))
        ahead_s = self._offset.middle if old_active is self._peer else -self._offset.middle
        outages = tuple(
            compute_outage(early, late, ahead_s, self._offset.error) for early, late in zip(before, after, strict=False)
        )
        self._publish_progress(replace(self.sheet, moves=(*self.sheet.moves[:-1], replace(move, outages=outages))))
        self._record_failover(self.sheet.moves[-1])
        self._require_active(new_active, to)
        if silent := next((outage for outage in outages if not outage.ended), None):
            raise RequestRefused(
                Sentence("%(address)s did not answer after the failover to %(name)s.", address=silent.address, name=to),
                Sentence(
                    "Check the cable, the switch port and the firewall of %(name)s on %(port)s.",
                    name=to,
                    port=silent.port,
                ),
            )

    def _fetch_probe_records(self, gateway: Gateway) -> tuple[ProbeRecord, ...]:
        """Fetch a gateway's probe records, and refine the estimate of the clock offset."""
        sent = boot_time_s()
        report = gateway.send(GetProbeReport())
        offset = self._offset
        delay_s = report.delay_s
        if gateway is self._peer:
            offset = offset.narrow_by_outgoing_message(report.now - sent).narrow_by_incoming_message(
                boot_time_s() - report.now
            )
            self._offset = offset if delay_s is None else offset.narrow_by_outgoing_message(delay_s)
        elif delay_s is not None:
            self._offset = offset.narrow_by_incoming_message(delay_s)
        return report.records

    def _require_active(self, gateway: Gateway, name: str) -> GatewayState:
        """Return the state of the gateway that should be active."""
        state = gateway.send(GetGatewayState())
        if state.role != "active":
            raise RequestRefused(
                Sentence("%(name)s lost the active role during the rehearsal.", name=name),
                Sentence("The events say why."),
            )
        return state

    def _wait_until_ready(self) -> None:
        """Wait until the former active gateway is ready as the passive gateway."""
        if not self._wait_for(
            lambda: not self._require_active(self._peer, self.sheet.second).obstacle, READY_TIMEOUT_S
        ):
            state = self._peer.send(GetGatewayState())
            raise RequestRefused(
                Sentence("The cluster did not get ready again after the failover. %(why)s", why=state.obstacle),
                state.remedy,
            )

    # -- services and data --------------------------------------------------------------------------------------

    def _check_services(self, gateway: Gateway, name: str) -> None:
        earlier = self.sheet.services
        results = list[ServiceResult]()

        def has_service_check_finished() -> bool:
            results[:] = self._require_active(gateway, name).services
            return not results or results[0].state != "pending"  # failed services are sorted first

        try:
            self._wait_for(has_service_check_finished, SERVICES_TIMEOUT_S)
        finally:
            self._publish_progress(replace(self.sheet, services=(*earlier, *results)))
        if results and results[0].state != "good":
            cause = Sentence("%(service)s did not work on %(name)s.", service=results[0].name, name=name)
            raise RequestRefused(
                join_sentences([cause, results[0].problem]), Sentence("See the agent's log on %(name)s.", name=name)
            )

    def _compare_data(self, comparer: ComparisonManager) -> None:
        state = comparer.start_comparison()

        def has_comparison_ended() -> bool:
            nonlocal state
            self._require_active(self._peer, self.sheet.second)
            state = comparer.get_comparison()
            return not state["under_way"]

        if not self._wait_for(has_comparison_ended, COMPARE_TIMEOUT_S):
            raise RequestRefused(
                Sentence("The comparison of the data took too long."),
                Sentence("It goes on. Its own page shows the result."),
            )
        if state["result"] is None:
            raise RequestRefused(
                join_sentences([Sentence("The data could not be compared."), state["error"]]), state.get("remedy", "")
            )
        tables = state["result"]["tables"]
        if problem := next((table for table in tables if table.get("problem") and not table["differing"]), None):
            cause = join_sentences([problem["table"], problem["problem"]], ": ")
            raise RequestRefused(join_sentences([Sentence("The data could not be compared."), cause]))
        differing = [
            table["table"]
            for table in tables
            if table["differing"] or table["incomplete"] or not (table["equal"] or table["unsettled"])
        ]
        self._publish_progress(
            replace(
                self.sheet,
                data=ComparisonSummary(
                    not differing,
                    len(tables),
                    sum(table["rows"] for table in tables),
                    sum(table["unsettled"] for table in tables),
                    tuple(differing[:MAX_TABLES]),
                ),
            )
        )
        if differing:
            raise RequestRefused(
                Sentence("The data of the two gateways differs."),
                Sentence("Compare the data on its own page, which lists the rows."),
            )
