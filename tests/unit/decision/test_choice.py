"""Each clause of the choice between moving and staying has a situation here that it alone decides."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.decision import events, model
from flask_hsmx_cluster.core.decision.choice import TRIAL_RETRY_S, Stay
from flask_hsmx_cluster.core.decision.commit_mode import Waiting
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, HandoverReason, Path, PortReport, Role, Traffic
from flask_hsmx_cluster.core.decision.suspicions import Suspicion
from flask_hsmx_cluster.core.decision.term_origin import Move
from tests.tools.guarantees.cores import MAC, NOW, make_heartbeat, make_plan

FAULTS = {
    "cable0": Cause(CauseKind.NO_CARRIER, 0),
    "cable1": Cause(CauseKind.NO_CARRIER, 1),
    "unanswered0": Cause(CauseKind.UNREACHABLE, 0),
    "unanswered1": Cause(CauseKind.UNREACHABLE, 1),
    "database": model.DATABASE_DOWN,
    "full_disk": model.DISK_FULL,
    "check": Cause(CauseKind.SERVICE),
    "reference": Cause(CauseKind.NO_REFERENCE),
    "refused": model.REFUSED,
}
#: Says whether the situation has a word. A digit at a word's end names the port.
Situation = Callable[[str], bool]


def list_faults(has: Situation, prefix: str = "") -> frozenset[Cause]:
    return frozenset(cause for name, cause in FAULTS.items() if has(prefix + name))


def begin_term(has: Situation) -> Core:
    plan = replace(
        make_plan(data=not has("no_database"), ports=2),
        paths=(Path("sync", "sync", "sync0", direct=True),),
        waits_when_behind=not has("writes_never_wait"),
    )
    core = Core(plan, model.Start(hold_s=0.0), NOW)
    granted_for = list_faults(has, "after_")
    motive = HandoverReason.HEALTH if granted_for else HandoverReason.REQUEST
    grant = make_heartbeat(Role.PASSIVE, motive=motive, causes=granted_for, failed_takeover=has("returned"))
    core.peer_was_active = bool(granted_for) or has("requested")
    core.health.causes = set(list_faults(has, "old_"))
    core.origin = core.history.on_term_started(grant, resumed=False)
    core.now += 1 if has("new") else 30 if has("settled") else TRIAL_RETRY_S if has("an_hour") else 16
    for suspicion in (Suspicion.SITE_OUTAGE, Suspicion.OUTAGE):
        core.suspicions.current = {FAULTS["unanswered0"]: suspicion}
        for _ in range(2 * has(f"two_{suspicion.name}_trials")):
            core.history.on_role_granted(Move.TRIAL, HandoverReason.HEALTH)
            core.history.trial_damping.release()
    for word, damping in (("trial_pause", core.history.trial_damping), ("check_pause", core.history.check_damping)):
        if has(word):
            damping.record_failover(core.now)
    return core


def create_gateway(has: Situation) -> Core:
    """Return an active gateway with two guest ports. Unless the words say otherwise, all is well."""
    core = begin_term(has)
    core.suspicions.current = {model.REFUSED: Suspicion.OUTAGE} if has("refused") else {}
    for word, ago_s in (("had_guests", 10), ("serves", 0)):
        core.now -= ago_s
        networks = tuple(Traffic(f"lan{n}", has(f"{word}{n}"), guests=9 if has(f"crowd{n}") else 1) for n in range(2))
        core.handle(events.TrafficObserved(networks), core.now)
        core.now += ago_s
    for n, port in enumerate(core.ports.values()):
        core.suspicions.current |= {
            FAULTS[f"unanswered{n}"]: suspicion for suspicion in Suspicion if has(f"{suspicion.name}{n}")
        }
        core.guest_ports.on_served([port.port] * has(f"known{n}"))
        port.both_ways_at = NOW
    core.health.causes |= list_faults(has) | core.suspicions.current.keys()
    core.suspicions.reached = {"lan0"} if has("reached") else set()
    core.paths["sync"].heard_at = None if has("no_data_link") else core.now
    core.commit_mode.writable = not has("read_only")
    core.commit_mode.caught_up = not has("peer_behind")
    has_written_alone = has("peer_behind") or has("peer_just_caught_up")
    core.commit_mode.waiting = Waiting.UNPROVEN if has_written_alone else Waiting.SINCE_PROMOTION
    core.newest.writes_wait = lambda: has("writes_wait")
    core.is_peer_app_down = has("peer_app_down")
    core.peer = replace(
        make_heartbeat(Role.PASSIVE, causes=list_faults(has, "peer_")),
        ports=tuple(PortReport(MAC, carrier=True, answered=not has(f"peer_silent{n}")) for n in range(2)),
        maintenance=has("peer_maintenance"),
        failed_takeover=has("peer_failed_takeover"),
    )
    if has("lasting"):
        core.faults.step()
        core.now += 5
    return core


SITUATIONS = {
    # Facts
    "cable0": Move.HARD_FAULT,
    "cable0 new peer_silent0": Move.HARD_FAULT,
    "cable0 peer_cable0": Stay.NO_BETTER,
    "database serves0 peer_cable1": Move.HARD_FAULT,
    "database serves0 peer_cable1 new": Stay.UNCONFIRMED,
    "database serves0 peer_silent0": Stay.NO_BETTER,
    "database serves0 peer_unanswered0": Stay.NO_BETTER,
    "database peer_behind": Move.HARD_FAULT,
    "cable0 serves0 peer_maintenance": Move.HARD_FAULT,
    "cable0 serves0 peer_cable0 peer_maintenance": Stay.MAINTENANCE,
    "cable0 peer_maintenance": Stay.MAINTENANCE,
    "cable1 serves0": Stay.UNCONFIRMED,
    "cable1 serves0 lasting check peer_check": Move.HARD_FAULT,
    "cable0 serves0 peer_behind peer_cable0": Stay.NO_BETTER,
    "cable1 peer_app_down": Stay.APP_DOWN,
    "old_cable1 after_unanswered0": Stay.NO_BETTER,
    # Checks
    "check": Move.CHECK,
    "check check_pause": Stay.TOO_SOON,
    "check peer_check check_pause": Stay.NO_BETTER,
    "check peer_check peer_app_down": Stay.NO_BETTER,
    "check peer_just_caught_up": Stay.LACKS_WRITES,
    "check peer_just_caught_up read_only": Move.CHECK,
    "check peer_just_caught_up database peer_database": Move.CHECK,
    "check peer_behind read_only": Stay.LACKS_WRITES,
    "check peer_behind writes_never_wait": Move.CHECK,
    "full_disk check_pause cable1 peer_cable1": Move.CHECK,
    "full_disk peer_behind": Move.CHECK,
    "full_disk peer_behind no_data_link": Stay.LACKS_WRITES,
    "reference": Move.CHECK,
    "reference new": Stay.UNCONFIRMED,
    "reference serves0": Stay.UNCONFIRMED,
    "reference peer_failed_takeover": Stay.UNCONFIRMED,
    "reference after_unanswered0 returned": Stay.UNCONFIRMED,
    "reference after_unanswered0 returned had_guests0": Move.CHECK,
    # What a trial would gain
    "SITE_OUTAGE0": Move.TRIAL,
    "SITE_OUTAGE0 peer_cable0": Stay.NO_BETTER,
    "SITE_OUTAGE0 cable0 peer_cable0": Stay.NO_BETTER,
    "SITE_OUTAGE0 had_guests0 had_guests1 cable1 peer_cable1": Move.TRIAL,
    "OUTAGE0 had_guests0 crowd0 had_guests1 peer_silent1": Move.TRIAL,
    "OUTAGE0 had_guests0 crowd0 serves1 peer_silent1": Stay.NO_BETTER,
    "GUESTS_VANISHED0 peer_silent0": Move.TRIAL,
    "OUTAGE0 after_unanswered1 returned": Move.TRIAL,
    "OUTAGE0 after_unanswered1 returned peer_failed_takeover": Stay.NO_BETTER,
    "refused peer_database": Move.TRIAL,
    "refused after_refused returned": Stay.NO_BETTER,
    # A trial and sales
    "GUESTS_UNHEARD1 serves0 peer_check": Move.TRIAL,
    "GUESTS_UNHEARD1 serves0 peer_behind": Stay.NO_BETTER,
    "GUESTS_UNHEARD1 serves0 peer_app_down": Stay.NO_BETTER,
    "GUESTS_UNHEARD1 serves0 peer_database": Stay.NO_BETTER,
    "GUESTS_UNHEARD1 serves0 peer_full_disk": Stay.NO_BETTER,
    "GUESTS_UNHEARD0 peer_behind requested": Move.TRIAL,
    "OWN_FAULT0 peer_behind had_guests1 known0": Stay.LACKS_WRITES,
    "OWN_FAULT0 peer_behind had_guests0": Move.TRIAL,
    "OWN_FAULT0 peer_behind had_guests0 writes_never_wait": Stay.LACKS_WRITES,
    "SITE_OUTAGE0 peer_behind had_guests0": Stay.LACKS_WRITES,
    "SITE_OUTAGE0 peer_behind no_database": Move.TRIAL,
    "SITE_OUTAGE0 peer_behind writes_wait": Move.TRIAL,
    "SITE_OUTAGE0 peer_app_down": Stay.APP_DOWN,
    "COMMON_OUTAGE0 an_hour peer_app_down": Stay.APP_DOWN,
    "OUTAGE0 peer_app_down": Move.TRIAL,
    # Returns
    "GUESTS_DROPPED0 requested": Move.ROLLBACK,
    "GUESTS_UNHEARD0 requested": Move.ROLLBACK,
    "ADDRESS_SILENT0 requested": Move.ROLLBACK,
    "ADDRESS_SILENT0 requested settled": Move.TRIAL,
    "SITE_OUTAGE0 requested": Move.TRIAL,
    "GUESTS_VANISHED0 after_unanswered0": Move.TRIAL,
    "COMMON_OUTAGE0 after_unanswered0 settled": Move.ROLLBACK,
    "COMMON_OUTAGE0 after_unanswered0 had_guests1": Move.ROLLBACK,
    "COMMON_OUTAGE0 after_unanswered0 had_guests1 settled": Stay.TRIED,
    "OUTAGE0 after_unanswered0 had_guests0": Move.TRIAL,
    "OUTAGE1 after_unanswered0 had_guests0": Move.ROLLBACK,
    # Repeated trials
    "COMMON_OUTAGE0": Stay.TRIED,
    "ONLY_PEER_ANSWERED0": Move.TRIAL,
    "ONLY_PEER_ANSWERED0 after_unanswered1": Move.TRIAL,
    "ONLY_PEER_ANSWERED0 two_OUTAGE_trials": Stay.TOO_SOON,
    "ONLY_PEER_ANSWERED0 trial_pause": Stay.TOO_SOON,
    "ONLY_PEER_ANSWERED0 peer_behind had_guests0": Stay.LACKS_WRITES,
    "ONLY_PEER_ANSWERED0 peer_maintenance": Stay.MAINTENANCE,
    "ONLY_PEER_ANSWERED0 serves1 peer_silent1": Stay.NO_BETTER,
    "COMMON_OUTAGE0 an_hour": Move.TRIAL,
    "COMMON_OUTAGE0 an_hour had_guests1": Stay.TRIED,
    "COMMON_OUTAGE0 OWN_FAULT1": Move.TRIAL,
    "COMMON_OUTAGE0 GUESTS_DROPPED1 requested": Move.ROLLBACK,
    "GUESTS_UNHEARD0 after_unanswered0 returned": Stay.TRIED,
    "GUESTS_UNHEARD0 after_unanswered0 returned reached": Move.TRIAL,
    "GUESTS_UNHEARD0 after_unanswered0 had_guests0": Move.TRIAL,
    "GUESTS_UNHEARD0 after_refused returned": Move.TRIAL,
    "SITE_OUTAGE0 two_SITE_OUTAGE_trials": Stay.TOO_SOON,
    "SITE_OUTAGE0 two_OUTAGE_trials": Move.TRIAL,
    "OUTAGE0 two_OUTAGE_trials": Stay.TOO_SOON,
    "OUTAGE0 two_SITE_OUTAGE_trials": Move.TRIAL,
    "OWN_FAULT0 two_OUTAGE_trials": Move.TRIAL,
    "GUESTS_UNHEARD0 two_OUTAGE_trials": Move.TRIAL,
    "OWN_FAULT0 trial_pause": Stay.TOO_SOON,
}


@pytest.mark.parametrize("situation", SITUATIONS)
def test_role_moves_or_stays_for_a_reason(situation: str) -> None:
    core = create_gateway(lambda word: word in situation.split())
    assert core.faults.choose(core.peer) is SITUATIONS[situation]
