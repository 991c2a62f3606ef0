"""What the agent's other threads ask of the heartbeat loop. A call may block its caller, but never the loop.

Whatever changes the loop's state goes through :meth:`.HeartbeatLoop.call`. A few frequent questions read that state on
the caller's thread instead, because waking the loop costs more.
"""

import contextlib
import logging
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future

from ...errors import ClusterError, RequestRefused
from ..decision import events
from ..decision.model import Cause, HandoverReason, Position, Role
from ..decision.newest_data import DELIVERY_TIMEOUT_S
from ..health.ports import PortJson
from ..health.snapshot import Snapshot
from ..health.status import AlarmStatus, FailoverResult
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s, wait_until
from ..linux.virtual_mac import is_virtual_mac_device
from .devices import (
    describe_port,
    find_address_owners,
    find_owners_of_addresses,
    ports_now,
)
from .interface import Standing
from .listening import find_running_gateway
from .loop import HeartbeatLoop
from .runtime import NodeRuntime
from .status import NO_CLUSTER
from .topology import Membership

log = logging.getLogger(__name__)
DELIVERY_POLL_INTERVAL_S = 0.05
_ROLE_NAMES: dict[Role | None, str] = {None: "standalone", **{role: role.name.lower() for role in Role}}


class LoopHandle:
    """Implements :class:`.HeartbeatService`, which describes these methods."""

    def __init__(self, loop: HeartbeatLoop) -> None:
        self._loop = loop

    # Questions ------------------------------------------------------------------------------------------

    def snapshot(self) -> Snapshot:
        return self._loop.call(self._loop.take_snapshot)

    @property
    def role(self) -> str:
        role, until = self._loop.asleep
        return _ROLE_NAMES[role if boot_time_s() < until else self._loop.call(self._loop.get_role)]

    def alarms(self) -> list[AlarmStatus]:
        return self._loop.alarms.as_dicts(boot_time_s())

    def ports(self) -> list[PortJson]:
        shared = self._ask(lambda runtime: runtime.reconciler.shared, standalone=frozenset[str]())
        return [describe_port(port, shared) for port in ports_now() if not is_virtual_mac_device(port)]

    def peer_macs(self) -> dict[str, str]:
        return self._ask(lambda runtime: runtime.peer_macs(), standalone={})

    def peer_revision(self) -> int | None:
        if (runtime := self._loop.runtime) is None:
            return None
        peer = runtime.core.peer
        heard_at = runtime.core.peer_at
        timing = runtime.core.plan.timing
        heard = heard_at is not None and boot_time_s() - heard_at <= timing.path_down_s
        return peer.revision if peer and heard else None

    def awaits_peer_data(self) -> bool:
        return self._ask(lambda runtime: runtime.core.newest.awaits_peer(), standalone=False)

    def read_standing(self) -> Standing:
        runtime = self._loop.runtime
        if runtime is None or not runtime.core.plan.is_lossless:
            return Standing()
        newest = runtime.core.newest
        peer = runtime.core.peer
        accepts_writes = not newest.writes_wait()
        keeps_role = accepts_writes or not (peer is None or peer.listening or runtime.core.handback.can_peer_serve())
        return Standing(
            is_lossless=True,
            is_active=runtime.core.role is Role.ACTIVE,
            served_in_sync=newest.served is Position.SERVED or (runtime.released_in_sync and newest.has_delivered),
            served_alone=newest.served in (Position.ALONE, Position.OVERRULING),
            accepts_writes=accepts_writes,
            keeps_role=keeps_role,
        )

    def may_fetch_peer_data(self) -> bool:
        runtime = self._loop.runtime
        return runtime is not None and runtime.core.handback.may_fetch()

    def _ask[T](self, work: Callable[[NodeRuntime], T], standalone: T) -> T:
        """Run ``work`` on the loop's thread. Outside a cluster, return ``standalone`` instead."""
        return self._loop.call(lambda: work(runtime) if (runtime := self._loop.runtime) else standalone)

    # Probes of the network, which run on the caller's thread --------------------------------------------

    def probe_address(self, port: str, address: str, timeout_s: float) -> list[str]:
        return find_address_owners(port, address, timeout_s)

    def probe_addresses(self, wanted: Mapping[str, Sequence[str]]) -> dict[tuple[str, str], list[str]]:
        return find_owners_of_addresses(wanted)

    def find_running_gateway(self, membership: Membership) -> str:
        return find_running_gateway(membership, self._loop.udp_port)

    # Reports to the decision core -----------------------------------------------------------------------

    def report_health(self, cause: Cause, bad: bool, age_s: float = 0.0, has_grace: bool = True) -> None:
        # A good result changes nothing on a healthy gateway, so the loop is not woken for it.
        if bad or ((runtime := self._loop.runtime) and runtime.core.health.causes):
            self._report(events.HealthReport(cause, bad, age_s, has_grace))

    def report_guests(self, observation: events.TrafficObserved | events.GuestsChecked | events.PortsServed) -> None:
        self._report(observation)

    def report_app(self, works: bool, is_peer_down: bool = False) -> None:
        runtime = self._loop.runtime
        if runtime and (runtime.core.app_works, runtime.core.is_peer_app_down) != (works, is_peer_down):
            self._loop.call(lambda: runtime.dispatch(events.AppChecked(works, is_peer_down)))

    def report_data_comparison(self, newer: bool | None, delivered: bool = False) -> None:
        self._report(events.DataCompared(newer, delivered))

    def report_complete_copy(self) -> None:
        if (runtime := self._loop.runtime) and runtime.core.newest.lacks_copy:
            self._loop.call(lambda: runtime.dispatch(events.CopyCompleted()))

    def block_failback(self, why: str) -> None:
        self._report(events.FailbackBlocked(why))

    def expect_settings(self) -> None:
        self._report(events.SettingsExpected())

    def _report(self, event: events.Event) -> None:
        self._ask(lambda runtime: runtime.dispatch(event), standalone=None)

    # Settings, workers and the direct channel -----------------------------------------------------------

    def apply(self, membership: Membership | None) -> None:
        self._loop.apply(membership)

    def listen_to_workers(self) -> None:
        self._loop.call(self._loop.listen_to_workers)

    def flush_events(self) -> None:
        self._loop.writer.flush()

    def send_direct_datagrams(self, datagrams: Sequence[bytes]) -> None:
        self._ask(lambda runtime: runtime.send_direct_datagrams(datagrams), standalone=None)

    # Moving the role ------------------------------------------------------------------------------------

    def fail_over(self, force: bool) -> FailoverResult:
        result = self._hand_over(HandoverReason.REQUEST, force)
        self._loop.wait_for_drain()
        return self._loop.call(lambda: result)  # the loop removes the addresses before it answers

    def take_over(self, operator: str) -> None:
        self._request_role_change(events.TakeOverRequested(operator))

    def set_maintenance(self, on: bool, duration_s: int, force: bool) -> None:
        def read_role_and_peer_maintenance() -> tuple[bool, bool]:
            core = self._require_runtime().core
            return core.role is Role.ACTIVE, bool(core.peer and core.peer.maintenance)

        active, peer_maintained = self._loop.call(read_role_and_peer_maintenance)
        if on and peer_maintained:
            raise RequestRefused(
                Sentence("The other gateway is in maintenance."), Sentence("End its maintenance first.")
            )
        if on and active:
            self._hand_over(HandoverReason.MAINTENANCE, force)
        self._loop.call(lambda: self._loop.set_maintenance(boot_time_s() + duration_s if on else None))
        self._loop.wait_for_drain()

    def restore_maintenance(self, left_s: float) -> None:
        self._loop.maintenance_until = boot_time_s() + left_s

    def _hand_over(self, motive: HandoverReason, force: bool = False) -> FailoverResult:
        result = self._request_role_change(events.FailoverRequested(motive, force))
        peer_name = self._ask(lambda runtime: runtime.core.plan.peer_name, standalone="")
        return {"took_ms": round(result.took_s * 1000, 2), "to": peer_name}

    def _request_role_change(self, event: events.Event) -> events.HandoverEnded:
        """Send the core a request for a role change, and wait for the result.

        :raises RequestRefused: it was not possible.
        """

        def dispatch_role_change_request() -> Future[events.HandoverEnded]:
            runtime = self._require_runtime()
            if runtime.core.active.handover is not None:
                raise RequestRefused(
                    Sentence("A failover is already in progress."), Sentence("Wait a second, then check the status.")
                )
            future = self._loop.handover = Future()
            runtime.dispatch(event)
            return future

        result = self._loop.call(dispatch_role_change_request).result(5.0)
        if not result.ok and result.took_s and self.role != "active":  # the handover failed after it had begun
            raise RequestRefused(
                result.text,
                Sentence("This gateway has released the virtual IPs. Check in the status which gateway is active now."),
            )
        if not result.ok:
            raise RequestRefused(
                result.text, Sentence("Nothing was changed. Check the other gateway's status, then try again.")
            )
        return result

    def _require_runtime(self) -> NodeRuntime:
        if (runtime := self._loop.runtime) is None:
            raise RequestRefused(NO_CLUSTER, Sentence("Create or join a cluster first."))
        return runtime

    # Ending the agent -----------------------------------------------------------------------------------

    def prepare_restart(self, within_s: float) -> None:
        if runtime := self._loop.call(lambda: self._loop.runtime):
            # An upgrade asks right after its takeover, when the addresses may still be coming.
            wait_until(lambda: self.role != "active" or self._loop.call(runtime.holds_addresses), 2.0, 0.02)
            self._request_role_change(events.RestartRequested(within_s))
            self._loop.call(lambda: self._loop.restart_memory.save(runtime.core))

    def deliver_writes(self, are_files_under_way: Callable[[float], bool], hasten: Callable[[], None]) -> float:
        """Before a stop, go on serving for some seconds while the peer catches up. Return how many are left."""
        end = boot_time_s() + DELIVERY_TIMEOUT_S
        hasten()
        began_at = boot_time_s()

        def is_over() -> bool:
            has_files = not are_files_under_way(began_at)
            return self._loop.runtime is None or not self._loop.runtime.core.newest.delays_stop(has_files)

        with contextlib.suppress(ClusterError, TimeoutError):
            wait_until(lambda: self._loop.call(is_over), end - began_at, DELIVERY_POLL_INTERVAL_S)
        return end - boot_time_s()

    def stop(self) -> None:
        """Hand over if this gateway is active, send a shutdown notice, and end the loop."""
        try:
            if self._loop.call(self._loop.get_role) is Role.ACTIVE:
                self._hand_over(HandoverReason.STOP)
        except (ClusterError, TimeoutError) as error:
            log.info("Stopping without a failover: %s", error)
        try:
            self._loop.call(self._loop.send_shutdown_notice)
        finally:
            self._loop.end()
