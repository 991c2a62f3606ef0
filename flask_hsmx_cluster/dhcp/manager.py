"""Keeps the provider's latest answer on both gateways, and makes a valid lease a shared address.

The heartbeat loop then treats it like any other: a takeover sets it at once, and it survives the agent's reload.
"""

import json
import logging
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from ..core.health.alarms import Alarm
from ..core.health.proofs import Proof
from ..core.health.status import provides
from ..core.heartbeat.topology import LeasedPort, planned_addresses
from ..core.i18n.sentence import Sentence
from ..core.linux import file_io
from ..core.linux.clock import boot_time_s
from ..core.linux.virtual_mac import virtual_mac
from ..core.node.manager import Manager
from ..core.node.part import AgentCore, AgentPart
from ..core.node.scheduler import Periodic
from ..core.rpc.dispatch import UnknownRequest, handles
from ..core.values import read, write
from ..errors import ClusterError
from . import api, kernel
from .client import LONG_REBOOT_S, SHORT_REBOOT_S, Client
from .lease import Answer, Lease, find_lease_fault
from .peer_api import AnnounceLease, GetLease, LeaseReport
from .watch import ModemWatch

log = logging.getLogger(__name__)
FOLLOW_JOB = "DHCP uplink: follow the lease"
SHARE_JOB = "DHCP uplink: share the lease"
WATCH_JOB = "DHCP uplink: watch the modem"
FOLLOW_INTERVAL_S = 1.0
WATCH_INTERVAL_S = 1.0
SHARE_INTERVAL_S = 5.0
#: The provider gets this many seconds to renew a lease before an alarm is raised.
ANSWER_TIMEOUT_S = 15.0
#: The client is told to ask again at this interval while the uplink has no working lease, in seconds.
ASK_INTERVAL_S = LONG_REBOOT_S + 15.0
_CHECK_PROVIDER = Sentence("Check the modem and the provider. The client keeps asking.")


class LeaseManager(AgentPart, Manager):
    """Follows the DHCP client on the active gateway, and the other gateway's copy of the lease."""

    URGENT_JOBS = (FOLLOW_JOB,)
    IS_LISTED_FIRST = True

    def __init__(self, core: AgentCore) -> None:
        super().__init__(core)
        self._port = core.config.dhcp_uplink
        self._client = Client(Path(core.config.state_dir), self._port)
        self._modem = ModemWatch(self._port)
        self._asked_at = boot_time_s()
        #: In memory: it survives the agent's restart, but not a reboot, after which its age would be unknown.
        self._path = Path(core.config.state_dir, file_io.MEMORY_LINK, "dhcp-lease")
        self._lock = threading.Lock()
        self._answer: Answer | None = None
        self._has_news = False
        #: What the heartbeat loop has accepted.
        self._applied = LeasedPort(self._port)
        self._compared_at: float | None = None
        self._client_problem: Alarm | None = None

    def start(self) -> None:
        with suppress(OSError, ValueError):
            self._answer = read(Answer, json.loads(self._path.read_bytes()))
        if answer := self._client.take_answer():  # it came too late for the former agent
            self._adopt(answer)
        try:
            self._client.install()
        except OSError as error:  # the script of an earlier start may do; otherwise the service raises its alarm
            log.warning("The DHCP client's script cannot be written: %s", error)
        self._prepare_client()
        self._applied = self._cluster.leased_port = self._plan_port()
        if settings := self._cluster.settings():
            shared = (*planned_addresses(settings), *self._applied.list_addresses())
            kernel.remove_former_addresses(self._port, {planned.address.ip for planned in shared})

    def on_leave(self) -> None:
        with self._lock:
            self._remember(None)
        self._cluster.leased_port = LeasedPort(self._port)

    def periodic_jobs(self) -> Periodic:
        return {
            FOLLOW_JOB: (FOLLOW_INTERVAL_S, self.follow),
            WATCH_JOB: (WATCH_INTERVAL_S, self.watch),
            SHARE_JOB: (SHARE_INTERVAL_S, self.share),
        }

    # -- the lease --------------------------------------------------------------------------------------------

    def follow(self) -> str:
        """Take the client's new answer, and give the heartbeat loop the address that is valid now."""
        if answer := self._client.take_answer():
            self._adopt(answer)
            self._has_news = True
            self._wake(SHARE_JOB)
        wanted = self._plan_port()
        if wanted != self._applied:
            self._cluster.leased_port = wanted
            self._cluster.reapply()
            self._record_change(wanted)
            self._applied = wanted
        return str(wanted.address or "no lease")

    def watch(self) -> str:
        """Make the client ask at once if the modem may be another one (RFC 2131, 3.7), and again while that fails."""
        now = boot_time_s()
        is_active = self._cluster.role() == "active"
        lease = self._get_usable_lease() if is_active else None
        has_changed = self._modem.poll(lease, now)
        with self._lock:
            self._prepare_client()
            answered_at = self._answer.at if self._answer else self._asked_at
        # dhclient renews when the provider says so, and by the wall clock. Either can be too late.
        is_working = lease and now - answered_at <= lease.seconds / 2 and not self._modem.is_router_silent
        if not is_active:
            self._asked_at = now
        elif has_changed or (not is_working and now - max(self._asked_at, answered_at) > ASK_INTERVAL_S):
            self._asked_at = now
            self._client.ask_again()
        return "the router is silent" if self._modem.is_router_silent else "watched"

    def _prepare_client(self) -> None:
        is_worth_keeping = self._get_usable_lease() and not self._modem.is_router_silent
        lease = self._answer.lease if self._answer else None
        self._client.prepare(lease, LONG_REBOOT_S if is_worth_keeping else SHORT_REBOOT_S)

    def _adopt(self, answer: Answer) -> None:
        with self._lock:
            if self._answer is None or answer.at > self._answer.at:
                self._remember(answer)

    def _remember(self, answer: Answer | None) -> None:
        self._answer = answer
        self._prepare_client()
        try:
            file_io.write(self._path, json.dumps(write(answer)))
        except OSError as error:
            log.warning("A restarted agent will not know the DHCP lease: %s", error)

    def _get_unexpired_lease(self) -> Lease | None:
        answer = self._answer
        return answer.lease if answer and answer.compute_left_s(boot_time_s()) else None

    def _get_usable_lease(self) -> Lease | None:
        lease = self._get_unexpired_lease()
        settings = self._cluster.settings()
        return lease if lease and settings and not find_lease_fault(lease, settings) else None

    def _plan_port(self) -> LeasedPort:
        lease = self._get_usable_lease()
        return LeasedPort(self._port, lease.address, lease.router) if lease else LeasedPort(self._port)

    def _record_change(self, wanted: LeasedPort) -> None:
        if wanted.address:
            text = Sentence("%(port)s has the DHCP lease %(address)s.", port=self._port, address=wanted.address)
        else:
            text = Sentence("The DHCP lease %(address)s has ended.", address=self._applied.address)
        self._store.record("dhcp_lease", "info", text)

    # -- the other gateway ------------------------------------------------------------------------------------

    def share(self) -> str:
        """Announce a new answer to the other gateway, and fetch the answer that it knows."""
        self._client_problem = self._client.find_problem()
        if self._cluster.peer() is None:
            return "alone"
        has_news = self._has_news
        self._has_news = False
        asked_at = boot_time_s()
        try:
            if has_news:
                self._rpc.send(AnnounceLease())
            report = self._rpc.send(GetLease())
        except UnknownRequest:  # the other gateway has no DHCP uplink, and so no lease
            report = LeaseReport(None, None)
        except ClusterError as error:
            return error.message
        if report.age_s is not None:
            # The age counts back from the question, so a slow reply shortens the lease and never extends it.
            self._adopt(Answer(report.lease, asked_at - report.age_s))
        self._compared_at = asked_at
        self._wake(FOLLOW_JOB)
        return "compared"

    @handles(GetLease)
    def get_lease(self) -> LeaseReport:
        answer = self._answer
        return LeaseReport(answer.lease, boot_time_s() - answer.at) if answer else LeaseReport(None, None)

    @handles(AnnounceLease)
    def fetch_lease(self) -> None:
        self._wake(SHARE_JOB)

    # -- health and status ------------------------------------------------------------------------------------

    @provides(api.STATUS)
    def status(self) -> api.LeaseStatus | None:
        settings = self._cluster.settings()
        if settings is None:
            return None
        answer = self._answer
        lease = self._get_usable_lease()
        mac = virtual_mac(settings.cluster_id, self._port)
        if answer is None or lease is None:
            return api.LeaseStatus(port=self._port, state="missing", mac=mac, address="", router="", dns=[], left_s=0)
        return api.LeaseStatus(
            port=self._port,
            state="held" if kernel.has_address(lease.address.ip) else "known",
            mac=mac,
            address=str(lease.address),
            router=str(lease.router or ""),
            dns=[str(server) for server in lease.dns],
            left_s=int(answer.compute_left_s(boot_time_s())),
        )

    def proofs(self) -> Iterator[Proof]:
        if self._cluster.role() == "passive":
            holds, text = self._check_takeover()
            yield Proof("dhcp_uplink", Sentence("DHCP uplink"), holds, text, self._compared_at)

    def _check_takeover(self) -> tuple[bool, str]:
        if self._client_problem:
            return False, self._client_problem.text
        if not kernel.is_port_usable(self._port):
            return False, Sentence("Interface %(name)s has no carrier.", name=self._port)
        if self._plan_port() != self._applied:
            return False, Sentence("This gateway has not prepared the current DHCP lease yet.")
        if address := self._applied.address:
            return True, Sentence("This gateway has a copy of the DHCP lease %(address)s.", address=address)
        # The active gateway's alarm reports this, and a failover may cure it.
        return True, Sentence("Neither gateway has a DHCP lease. This gateway would ask for one.")

    def alarms(self) -> Iterator[Alarm]:
        settings = self._cluster.settings()
        if settings is None:
            return
        if self._client_problem:
            yield self._client_problem
        if self._cluster.role() != "active":
            return
        answer = self._answer
        lease = self._get_unexpired_lease()
        if answer is None or lease is None:
            text = Sentence("%(port)s has no DHCP lease, so guests have no internet access.", port=self._port)
            yield Alarm("dhcp_lease", "critical", text, _CHECK_PROVIDER)
        elif fault := find_lease_fault(lease, settings):
            remedy = Sentence("The lease is not used. Change the modem's network, or the cluster's.")
            yield Alarm("dhcp_lease", "critical", fault, remedy)
        elif boot_time_s() - answer.at > lease.seconds / 2 + ANSWER_TIMEOUT_S:
            text = Sentence("The provider has not renewed the DHCP lease %(address)s.", address=lease.address)
            yield Alarm("dhcp_renewal", "warning", text, _CHECK_PROVIDER)
