"""Each clause that orders the two gateways' data has a story here that it alone decides.

A story says how a gateway starts, and then what happens to it. Its end names what holds, and with "-" what does not.
"""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.commit_mode import Waiting
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import (
    NEVER,
    Cause,
    CauseKind,
    HandoverReason,
    MessageType,
    Path,
    Phase,
    PortReport,
    Position,
    Role,
    Start,
    Term,
    Timing,
)
from flask_hsmx_cluster.core.heartbeat.handle import LoopHandle
from tests.tools.guarantees.cores import MAC, NOW, STRANGE_MAC, A, make_heartbeat, make_plan
from tests.unit.heartbeat.runtimes import runtime_of


def find(enum, words, default=None):
    return next((member for member in enum if member.name in words), default)


def start(words):
    plan = replace(
        make_plan(peer="no_peer" not in words, data="no_database" not in words, ports=2),
        paths=(Path("sync", "sync", "sync0", direct="no_data_link" not in words),),
        synchronous="asynchronous" not in words,
        waits_when_behind="writes_never_wait" not in words,
        timing=Timing(stale_wait_s=0 if "no_wait" in words else NEVER if "endless_wait" in words else 60),
    )
    flags = {name: name in words for name in ("claim", "behind", "lacks_copy", "awaits_reboot", "writes_waited")}
    core = Core(
        plan, Start(0, served=find(Position, words), adopt=Term(1, A) if "reload" in words else None, **flags), NOW
    )
    core.phase = Phase.LISTENING if "listening" in words else Phase.FOLLOWING
    return core


def write_message(words):
    signs = {sign: sign in words for sign in ("strangers", "peer_seen")}
    beat = make_heartbeat(
        find(Role, words, Role.PASSIVE),
        find(MessageType, words, MessageType.BEAT),
        motive=find(HandoverReason, words, HandoverReason.REQUEST),
        position=find(Position, words, Position.IN_SYNC),
        causes=frozenset(Cause(kind) for kind in CauseKind if kind.name in words),
        **{name: name in words for name in ("synchronous", "listening", "maintenance", "failed_takeover")},
    )
    return replace(beat, ports=(PortReport(MAC, True, answered="unanswered" not in words, **signs),) * 2)


def happen(core, verb, *words):
    """Let one thing happen, and return its effects."""
    event = None
    match verb:
        case "hears":
            event = events.HeartbeatReceived("sync", write_message(words))
        case "silence":
            core.now += int(words[0])
        case "contact":
            core.now = core.peer_at = core.paths["sync"].heard_at = core.now + int(words[0])
        case "claims":
            core.claim("", (), core.start.adopt)
        case "is_granted":
            core.claim("", (), grant=write_message(words))
        case "grants":
            core.newest.on_role_granted(delivered="undelivered" not in words)
            core.step_down("", Phase.FOLLOWING)
        case "finds":
            newer = {"rows": True, "files": True, "nothing": False, "no_result": None}[words[0]]
            event = events.DataCompared(newer, delivered="files" in words)
        case "has_copied":
            event = events.CopyCompleted()
        case "stalls":
            core.newest.on_stall()
        case "is_cut_off":
            core.newest.on_cut_off()
        case "follower":
            event = events.FollowerStateReported(True, "caught_up" in words)
        case "commits_wait":
            core.commit_mode.waiting = Waiting.SINCE_PROMOTION
        case "fault":
            core.health.causes.add(Cause(CauseKind[words[0]]))
        case "host_on":
            event = events.OtherHostSeen(words[0], STRANGE_MAC)
        case "guests_on":
            event = events.PortsServed(frozenset(words))
        case "met_peer_on":
            core.ports[words[0]].both_ways_at = core.now
        case "offers":
            core.active.begin_handover(HandoverReason.REQUEST)
        case "is_refused":
            core.active.end_handover(False, "")
        case _:
            raise ValueError(verb)
    effects = core.handle(event, core.now) if event else []
    if core.is_active():
        core.renewed_at = None if "unleased" in words else core.now
        core.active.settle_newest_data()
    return effects


def tell(story):
    """Return whether each thing holds at the end of a story."""
    first, *steps = (step.split() for step in story.split(","))
    core, effects = start(first), []
    for step in steps:
        effects = happen(core, *step)
    newest, handover = core.newest, core.active.handover
    return {position.name: newest.position is position for position in Position} | {
        "waits": newest.writes_wait(),
        "endless": newest.wait_ends_at() == NEVER,
        "behind": newest.behind,
        "lacks_copy": newest.lacks_copy,
        "delivered": newest.has_delivered,
        "unwritten": newest.is_unwritten,
        "awaits_reboot": newest.awaits_reboot(),
        "awaits_peer": newest.awaits_peer(),
        "starts_alone": newest.is_standby_starting_alone(),
        "peer_newer": newest.is_peer_newer(),
        "peer_can_serve": core.handback.can_peer_serve(),
        "fetches": core.handback.may_fetch(),
        "delays_stop": newest.delays_stop(has_peer_files=True),
        "delays_stop_for_files": newest.delays_stop(has_peer_files=False),
        "hands_over": handover is not None and handover.motive is HandoverReason.DATA,
        "renews": core.active.next_renew <= core.now,
        "acknowledges": events.Send(MessageType.BEAT) in effects,
    }


IN_SYNC = "standby, hears ACTIVE SERVED synchronous"
BEHIND = "standby, hears ACTIVE ALONE"
WAITING = f"{BEHIND}, silence 2, claims"
WRITING = "ALONE, claims, hears BEHIND"

STORIES = {
    # After a start
    "standby": "starts_alone -waits -awaits_peer -peer_newer -peer_can_serve -fetches",
    "standby, silence 60": "-starts_alone",
    "standby, hears": "-starts_alone -behind",
    "SERVED": "-starts_alone SERVED",
    "standby reload": "-starts_alone",
    "standby claim": "-waits",
    "standby, claims": "waits unwritten -endless -awaits_reboot -awaits_peer -fetches",
    "standby, claims, silence 60": "-waits behind OVERRULING renews",
    "standby endless_wait, claims": "endless",
    "standby no_peer, claims": "-waits",
    "standby no_database behind lacks_copy": "-behind -lacks_copy",
    "standby no_database, claims": "-waits",
    "standby reload, claims": "-waits -unwritten",
    "standby reload writes_waited, claims": "waits",
    "standby, silence 50, claims, silence 10": "-waits",
    "ALONE, claims": "-waits -unwritten -renews -delays_stop ALONE",
    "ALONE behind, claims": "OVERRULING",
    "SERVED, claims, hears": "-waits",
    "SERVED, claims, hears SERVED": "waits endless -awaits_peer",
    "standby behind, claims, hears BEHIND": "-waits -behind",
    # The first copy
    "lacks_copy, claims, silence 999": "waits endless",
    "lacks_copy, hears ACTIVE, is_granted REQUEST": "waits lacks_copy",
    "lacks_copy asynchronous, claims, hears": "hands_over",
    "lacks_copy, has_copied": "-lacks_copy",
    f"{WRITING}, hears ALONE, has_copied": "-waits",
    # A standby
    BEHIND: "behind BEHIND acknowledges",
    f"{BEHIND}, hears ACTIVE ALONE": "-acknowledges",
    IN_SYNC: "-behind IN_SYNC -acknowledges -delivered -peer_can_serve",
    "standby no_database, hears ACTIVE": "-behind",
    "ALONE, hears ACTIVE synchronous": "IN_SYNC",
    "ALONE, hears ACTIVE": "ALONE",
    f"{IN_SYNC}, claims": "-waits",
    f"{IN_SYNC}, stalls, claims": "waits",
    f"{IN_SYNC}, is_cut_off, claims": "waits behind",
    f"{WRITING}, commits_wait, stalls": "-waits",
    f"{WRITING}, grants, is_cut_off": "-behind",
    "standby, is_cut_off": "-behind",
    "lacks_copy, stalls": "lacks_copy",
    "standby asynchronous reload, stalls, is_cut_off, claims": "-waits",
    "standby asynchronous, hears ACTIVE ALONE, claims": "-waits",
    "standby writes_never_wait, hears ACTIVE ALONE, claims": "-waits",
    "standby asynchronous listening, hears ACTIVE ALONE, claims": "waits",
    "standby asynchronous, hears ACTIVE ALONE, is_granted HEALTH UNREACHABLE": "waits",
    "standby asynchronous, hears ACTIVE ALONE BYE": "-awaits_reboot",
    f"{IN_SYNC}, hears ACTIVE ALONE, claims": "waits",
    "standby, hears synchronous, stalls, claims": "waits",
    # Handovers
    f"{BEHIND}, is_granted REQUEST": "-waits behind",
    f"{BEHIND}, is_granted DATA": "-waits -behind",
    f"{BEHIND}, is_granted HEALTH": "waits",
    f"{BEHIND}, hears SERVED synchronous, is_granted HEALTH": "-waits -behind",
    f"{WRITING}, grants": "delivered SERVED",
    f"{WRITING}, grants undelivered": "-delivered ALONE",
    f"{WAITING}, grants": "-delivered BEHIND",
    "ALONE asynchronous, claims, grants": "-delivered ALONE",
    "ALONE no_database, claims, grants": "-delivered",
    # The passive gateway's comparison
    "ALONE, finds rows, hears ACTIVE": "NEWER -delivered -behind",
    "ALONE, finds files": "NEWER delivered",
    "ALONE asynchronous, finds files": "NEWER -delivered",
    "ALONE, finds nothing": "IN_SYNC delivered",
    "ALONE, finds rows, finds no_result": "ALONE -delivered",
    "ALONE, finds files, finds no_result": "ALONE delivered",
    f"{WRITING}, finds rows": "ALONE",
    # The length of a wait
    WAITING: "waits awaits_peer -endless",
    f"{BEHIND}, contact 99, silence 2, claims": "waits",
    f"{WAITING}, hears ALONE": "endless -hands_over -delays_stop_for_files",
    f"{WAITING}, hears ALONE DATABASE": "waits -endless",
    f"{WAITING}, hears ALONE maintenance, contact 99, silence 59": "waits",
    "standby no_wait, hears ALONE, claims": "-waits",
    "standby asynchronous, claims, hears ALONE": "waits -endless",
    "OVERRULING, hears ALONE, claims": "waits -endless",
    f"{BEHIND}, hears ACTIVE ALONE BYE, claims, silence 599": "waits awaits_reboot",
    f"{BEHIND}, hears ALONE STOP": "awaits_reboot",
    f"{BEHIND}, hears ALONE BYE RESTART": "-awaits_reboot",
    f"{WAITING}, hears NEWER BYE synchronous": "-awaits_reboot",
    f"{BEHIND}, hears ALONE BYE, hears ALONE": "awaits_reboot",
    f"{WRITING}, hears BYE": "-awaits_reboot",
    "awaits_reboot, silence 9, hears ALONE": "-awaits_reboot",
    "awaits_reboot, silence 9, hears ALONE listening": "awaits_reboot",
    "awaits_reboot, silence 9, hears ALONE DATABASE": "awaits_reboot",
    "awaits_reboot, claims, hears NEWER synchronous listening": "waits -awaits_reboot",
    # A peer whose disk has not kept its term
    f"{WAITING}, hears IN_SYNC": "waits",
    f"{WAITING}, hears IN_SYNC, hears IN_SYNC synchronous": "-waits",
    f"{WAITING}, hears ALONE, contact 1, hears IN_SYNC": "-waits",
    f"{IN_SYNC}, stalls, silence 2, claims, hears IN_SYNC": "-waits",
    "standby, hears IN_SYNC, silence 2, hears BEHIND, claims": "-waits",
    "ALONE, hears SERVED, silence 2, hears SERVED, claims": "-waits",
    f"{BEHIND}, silence 2, hears IN_SYNC, hears ACTIVE BEHIND, claims": "-waits",
    # Only files are left
    f"{WAITING}, hears NEWER synchronous": "waits -endless hands_over",
    f"{WAITING}, hears NEWER synchronous maintenance": "-waits",
    f"{WAITING}, hears NEWER synchronous SERVICE": "-waits",
    f"{WAITING}, hears NEWER synchronous maintenance listening": "waits",
    "standby, claims, hears NEWER synchronous maintenance": "waits",
    "lacks_copy, hears ACTIVE ALONE, claims, hears NEWER synchronous maintenance": "waits",
    f"{WRITING}, hears NEWER synchronous": "-hands_over",
    # The role goes to the newer rows, or they are fetched
    f"{WAITING}, hears NEWER": "hands_over -fetches",
    f"{WAITING}, hears NEWER, silence 2": "-peer_newer",
    f"{WAITING}, hears NEWER unleased": "-hands_over",
    f"{WAITING}, offers, hears NEWER": "-hands_over",
    f"{WAITING}, hears NEWER, is_refused": "-hands_over",
    f"{WAITING}, hears NEWER maintenance": "fetches -hands_over",
    f"{WAITING}, hears NEWER failed_takeover": "fetches",
    f"{WAITING}, hears NEWER listening": "-fetches -hands_over",
    f"{WAITING}, hears NEWER DATABASE": "-fetches",
    f"{WAITING}, hears ALONE maintenance": "-fetches",
    f"{WAITING}, hears NEWER SERVICE": "fetches",
    f"{WAITING}, hears NEWER SERVICE, contact 5": "hands_over",
    f"{WAITING}, hears ALONE, contact 35": "hands_over",
    f"{WAITING}, hears ALONE, silence 2": "-hands_over",
    "SERVED, claims, hears SERVED, contact 35": "-hands_over",
    "standby no_data_link, claims, hears ALONE": "hands_over",
    f"{WRITING}, hears NEWER": "hands_over -awaits_peer",
    f"{WRITING}, hears NEWER maintenance": "-fetches",
    f"{WRITING}, hears NEWER SERVICE, contact 5": "-hands_over",
    "standby, hears NEWER, is_granted HEALTH UNREACHABLE": "-hands_over",
    "standby, hears NEWER, is_granted HEALTH SERVICE": "-hands_over",
    f"{WAITING}, met_peer_on lan0, hears NEWER unanswered": "-hands_over",
    # A switch port that passes nothing yet
    f"{WAITING}, host_on lan0, hears NEWER unanswered": "-hands_over",
    f"{WAITING}, host_on lan0, hears NEWER": "hands_over",
    f"{WAITING}, host_on lan0, hears NEWER unanswered strangers": "hands_over",
    f"{WAITING}, host_on lan0, hears NEWER unanswered peer_seen": "hands_over",
    f"{WAITING}, host_on lan0, guests_on lan1, hears NEWER unanswered": "hands_over",
    # The active gateway's own position
    WRITING: "ALONE delays_stop",
    f"{WRITING}, commits_wait": "SERVED -delays_stop delays_stop_for_files",
    "ALONE asynchronous, claims, hears": "SERVED -delays_stop",
    "ALONE no_database, claims, hears": "SERVED",
    "ALONE behind, claims, follower caught_up": "ALONE",
    "ALONE behind, claims, follower lags": "OVERRULING",
    f"{WAITING}, hears IN_SYNC synchronous": "renews",
    "standby behind, hears ACTIVE BEHIND, claims": "-waits behind",
    "ALONE, hears ACTIVE BEHIND, claims": "-waits -behind",
    # A split-brain
    f"{WRITING}, hears ACTIVE": "-behind",
    "SERVED, claims, hears ACTIVE SERVED SERVICE": "waits",
    # A clean stop
    f"{WRITING}, fault DATABASE": "-delays_stop",
    f"{WRITING}, silence 2": "-delays_stop",
    "ALONE, hears": "-delays_stop",
}


@pytest.mark.parametrize(("story", "end"), STORIES.items())
def test_story_has_its_end(story, end):
    holds = tell(story)
    assert [name if holds[name] else f"-{name}" for name in end.replace("-", "").split()] == end.split()


@pytest.mark.parametrize(("grant", "is_in_step"), [("grants", True), ("grants undelivered", False)])
def test_only_a_delivered_handover_is_remembered_when_the_peers_commits_wait(grant, is_in_step):
    runtime = runtime_of(core := start(["ALONE"]))
    for step in ("claims", "hears BEHIND", grant):
        happen(core, *step.split())
    runtime.perform([events.Release()])
    happen(core, "hears", "ACTIVE", "SERVED", "synchronous")
    for result in ("no_result", "nothing"):
        happen(core, "finds", result)
        assert LoopHandle(SimpleNamespace(runtime=runtime)).read_standing().served_in_sync is is_in_step
