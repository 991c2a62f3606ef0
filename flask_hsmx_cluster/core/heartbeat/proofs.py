"""Readiness checks that follow from the heartbeats. Each gateway computes them without asking its peer."""

from collections.abc import Iterator

from ..decision import tables
from ..decision.core import Core
from ..decision.model import CauseKind, HandoverReason, Heartbeat, Phase, Role
from ..health.proofs import ROLES, Proof
from ..i18n.sentence import Sentence, join_sentences

#: The key of the readiness check that a second gateway exists; no failover can be forced if this check fails.
PEER = "peer"
#: The key of the readiness check that the passive gateway reports no fault.
HEALTH = "health"
#: Heartbeats over a guest network may pause this many seconds beyond their timeout.
GUEST_LINK_GRACE_S = 2.0


def build_missing_peer_readiness_check(why: str, now: float) -> Proof:
    """Return the failed readiness check for a cluster without a second gateway."""
    return Proof(PEER, Sentence("Heartbeats"), False, why, now)


def list_pair_readiness_checks(core: Core, now: float) -> Iterator[Proof]:
    """Yield the readiness checks of the pair, as of the last heartbeat."""
    name = core.plan.peer_name
    if not core.plan.peer:
        yield build_missing_peer_readiness_check(Sentence("There is no other gateway in the cluster yet."), now)
        return
    beat = core.peer
    heard_at = core.peer_at
    if beat is None or heard_at is None or now - heard_at > core.plan.timing.path_down_s:
        yield build_missing_peer_readiness_check(Sentence("%(peer)s is unreachable.", peer=name), now)
        return
    yield Proof(PEER, Sentence("Heartbeats"), True, Sentence("%(peer)s is heard.", peer=name), heard_at)

    obstacles = list(_find_role_problems_blocking_failover(core, beat))
    text = join_sentences(obstacles) if obstacles else Sentence("One gateway is active, and the other may take over.")
    is_own_maintenance = core.maintenance and not beat.maintenance and len(obstacles) == 1
    yield Proof(ROLES, Sentence("Roles"), not obstacles, text, heard_at, is_excused_for_release=is_own_maintenance)

    yield _build_health_readiness_check(core, beat, heard_at)
    if beat.causes | core.health.causes <= core.guest_ports.list_common_faults():  # another fault explains the silence
        yield from _check_heartbeats_on_guest_networks(core, now)
    if core.plan.data and core.plan.synchronous:
        yield _build_confirmed_writes_readiness_check(core, heard_at)


def would_spare_accept_role(core: Core) -> bool:
    """Return whether the passive gateway would accept a failover on request. Forcing does not change that."""
    beat = core.peer
    if beat is None or core.role is beat.role or core.is_clone_alive():
        return False
    own = frozenset(core.health.causes)
    if core.role is Role.ACTIVE:
        has_carrier = any(port.carrier for port in beat.ports)
        spare = beat.causes, own, beat.listening, beat.maintenance, beat.role, has_carrier
    else:
        has_carrier = any(port.carrier for port in core.ports.values())
        spare = own, beat.causes, core.phase is Phase.LISTENING, core.maintenance, core.role, has_carrier
    return not tables.find_handover_obstacle(HandoverReason.REQUEST, *spare)


def _find_role_problems_blocking_failover(core: Core, beat: Heartbeat) -> Iterator[str]:
    if beat.maintenance and core.maintenance:
        yield Sentence("Both gateways are in maintenance.")
    elif any(gateway.maintenance and gateway.role is not Role.ACTIVE for gateway in (beat, core)):
        # A gateway in maintenance that has replaced a dead one must be able to hand the role back.
        yield Sentence("One gateway is in maintenance.")
    if beat.listening or core.phase is Phase.LISTENING:
        yield Sentence("One gateway is still in its start-up delay.")
    if core.is_clone_alive():
        yield Sentence("Another machine uses this gateway's identity.")
    if core.role is beat.role:
        yield Sentence("The roles are not settled.")


def _build_health_readiness_check(core: Core, beat: Heartbeat, heard_at: float) -> Proof:
    active = core.role is Role.ACTIVE
    causes = (beat.causes if active else frozenset(core.health.causes)) - core.guest_ports.list_common_faults()
    faults = tables.describe_health_faults(causes, core.plan)
    if not causes:
        text = Sentence("The passive gateway reports no fault.")
    elif active:
        text = Sentence("%(peer)s is not healthy: %(faults)s.", peer=core.plan.peer_name, faults=faults)
    else:
        text = Sentence("This gateway is not healthy: %(faults)s.", faults=faults)
    is_about_app = all(cause.kind is CauseKind.SERVICE for cause in causes)
    return Proof(HEALTH, Sentence("Health"), not causes, text, heard_at, is_excused_for_release=is_about_app)


def _check_heartbeats_on_guest_networks(core: Core, now: float) -> Iterator[Proof]:
    """Yield an outdated readiness check for each guest network that has stopped carrying heartbeats.

    One of the gateways may have been moved to the wrong VLAN. A network that never carried heartbeats is not reported.
    """
    max_age_s = core.plan.timing.path_down_s + GUEST_LINK_GRACE_S
    for port in core.plan.ports:
        if port in core.uplinks:  # a provider may isolate its ports, and the uplink has its own test
            continue
        heard = [path.heard_at for path in core.paths.values() if path.path.port == port and path.heard_at is not None]
        if heard and core.ports[port].carrier and now - max(heard) > max_age_s:
            subject = Sentence("Heartbeats over %(port)s", port=port)
            yield Proof(f"guest_link_{port}", subject, observed_at=max(heard), max_age_s=max_age_s)


def _build_confirmed_writes_readiness_check(core: Core, heard_at: float) -> Proof:
    confirmed = core.commit_mode.synchronous if core.role is Role.ACTIVE else bool(core.peer_synchronous)
    if confirmed:
        text = Sentence("The active gateway reports that both gateways confirm each write.")
    else:
        text = Sentence("Writes are not confirmed by both gateways at present.")
    return Proof("confirmed_writes", Sentence("Confirmed writes"), confirmed, text, heard_at)
