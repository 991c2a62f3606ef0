"""Texts about status, settings and planned actions, for the pages and the command line.

The functions only format the agent's answers; they decide nothing.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from ..alarms import root_causes
from ..core.health.text import SIGNS as SIGNS
from ..core.health.text import Kind as Kind
from ..core.health.text import (
    active_gateway,
    describe_failover,
    describe_link,
    describe_path_state,
    describe_role,
    describe_unprobed,
    list_virtual_ips,
)
from ..core.health.topics import TOPICS
from ..core.i18n.formats import (
    escape_controls,
    format_duration,
    format_milliseconds,
    format_size,
    join_with_and,
    mark_up_code,
    strip_prefix_length,
)
from ..sentence import Sentence
from ..translate import format_time
from ..translate import gettext as _

#: The notice about unreplicated data, by whether the database and files are shared.
NOTICES = {
    (False, False): Sentence("Only the addresses are shared. Guests, vouchers and files are not replicated."),
    (True, False): Sentence("The database is shared. Files are not replicated."),
    (False, True): Sentence("Files are shared. The database, with guests and vouchers, is not replicated."),
    (True, True): "",
}
#: The note on the coverage report of a host without PostgreSQL.
NOT_POSTGRESQL = Sentence(
    "The database is not PostgreSQL, so it is not replicated. This report shows what PostgreSQL would share."
)
#: Symbol and label for each sharing mode of a table or field.
SHARED = {
    "shared": ("⇄", Sentence("shared")),
    "bulk": ("⇢", Sentence("bulk: shared, may lag")),
    "local": ("⌂", Sentence("local: each gateway has its own")),
    "mirrored": ("⇋", Sentence("swapped between the gateways")),
    "computed": ("=", Sentence("computed")),
}


def shared(kind: str) -> str:
    """Return the label of a table's or field's sharing mode."""
    return _(SHARED[kind][1])


def table_count(counts: Mapping[str, int]) -> str:
    """Return how many tables are shared: ``9 shared, 1 bulk, 7 local; 2 of them not declared``."""
    if counts["not_declared"]:
        return _("%(shared)s shared, %(bulk)s bulk, %(local)s local; %(not_declared)s of them not declared", **counts)
    return _("%(shared)s shared, %(bulk)s bulk, %(local)s local", **counts)


def notice(status: dict[str, Any]) -> str:
    """Return the notice about unreplicated data; empty if everything is replicated."""
    text = NOTICES[status["data"] is not None, status["files"] is not None]
    return _(text) if text else ""


def headline(status: dict[str, Any]) -> str:
    """Return which gateway serves. Both gateways say the same while they reach each other."""
    here = status["node"]
    peer = status["peer"]
    if status["cluster"] is None:
        return _("This gateway is not in a cluster")
    if here["role"] == "standalone":
        return _("The cluster settings are not in force on this gateway")
    if peer is not None and here["role"] == peer["role"] == "active":
        return _("Both gateways are active (split-brain)")
    if serving := active_gateway(status):
        return _("%(name)s is active", name=serving["name"])
    if peer is None or peer["role"] != "unknown":
        return _("No gateway is active")
    if any(vip["reading"] == "answered" for vip in status["virtual_ips"]):
        return _("%(name)s is unreachable, but the virtual IP still answers", name=peer["name"])
    return _("%(name)s is unreachable, and this gateway is passive", name=peer["name"])


def condition(status: dict[str, Any]) -> Kind:
    """Return the colour of the headline's lamp. It is green only if one gateway serves and nothing needs attention."""
    severities = {alarm["severity"] for alarm in root_causes(status["alarms"])}
    is_split = status["peer"] is not None and status["peer"]["role"] == status["node"]["role"]
    if not active_gateway(status) or is_split or "critical" in severities:
        return "bad"
    return "warn" if severities or not status["readiness"]["ready"] else "ok"


def since(status: dict[str, Any], show_time: Callable[[float], str] = format_time) -> str:
    """Return since when and why the active gateway serves; empty if that is not known."""
    serving = active_gateway(status)
    if serving is None or serving["since_s"] is None:
        return ""
    when = show_time(time.time() - serving["since_s"])
    age = format_duration(serving["since_s"])
    if not serving["why"]:
        return _("Since %(when)s (%(age)s).", when=when, age=age)
    return _("Since %(when)s (%(age)s), because %(why)s.", when=when, age=age, why=escape_controls(_(serving["why"])))


def details(status: dict[str, Any]) -> list[str]:
    """Return the sentences below the headline: where the active gateway answers, and the state of the other one."""
    if status["cluster"] is None:
        return []
    is_usual = status["node"]["phase"] in ("leading", "following")
    is_alarmed = any(alarm["key"] == "hold" for alarm in root_causes(status["alarms"]))  # its text is the phase
    phase = "" if is_usual or is_alarmed else _(status["node"]["phase_text"])
    return list(filter(None, (_answers(status), _other(status), phase)))


def _answers(status: dict[str, Any]) -> str:
    if not (serving := active_gateway(status)):
        return ""
    answering = join_with_and(
        [strip_prefix_length(vip["address"]) for vip in status["virtual_ips"] if vip["reading"] != "refused"]
    )
    if not answering:
        return _("%(name)s answers on no virtual IP.", name=serving["name"])
    return _("%(name)s answers on %(addresses)s.", name=serving["name"], addresses=answering)


def _other(status: dict[str, Any]) -> str:
    here = status["node"]
    peer = status["peer"]
    if peer is None:
        return "" if here["role"] == "standalone" else _("The other gateway has not joined yet.")
    if here["role"] == peer["role"] == "active":
        return _("%(name)s reports that it is active too.", name=peer["name"])
    if peer["role"] == "unknown":
        return _("%(name)s is unreachable.", name=peer["name"]) if here["role"] == "active" else ""
    other, maintenance = (peer, peer["maintenance"]) if peer["role"] != "active" else (here, here["maintenance_left_s"])
    if maintenance:
        return _("%(name)s is in maintenance.", name=other["name"])
    return _("%(name)s is passive.", name=other["name"])


def faults(status: dict[str, Any]) -> list[str]:
    """Return the health faults of both gateways that neither an alarm nor the answer about a failover names."""
    proofs = status["readiness"].get("proofs", ())
    names_passive = any(proof["key"] == "health" and proof["state"] == "failed" for proof in proofs)
    return [
        _("%(name)s: %(fault)s", name=gateway["name"], fault=_(item["text"]))
        for gateway in filter(None, (None if _has_critical_alarm(status) else status["node"], status["peer"]))
        for item in gateway["health"]
        if gateway["role"] == "active" or not names_passive
    ]


def readiness(status: dict[str, Any]) -> tuple[Kind, str]:
    """Return the answer to "Would a failover work now?", and its colour."""
    if status["readiness"]["ready"]:
        return "ok", _("Yes.")
    states = {proof["state"] for proof in status["readiness"].get("proofs", ())}
    return ("warn", _("Unknown.")) if "unknown" in states and "failed" not in states else ("bad", _("No."))


def obstacles(status: dict[str, Any]) -> list[str]:
    """Return why a failover would not work. Beside a critical or folded alarm, further reasons mostly repeat it."""
    reasons = [_(reason) for reason in status["readiness"]["reasons"]]
    is_explained = _has_critical_alarm(status) or any(alarm.get("cause") for alarm in status["alarms"])
    return reasons[:1] if is_explained else reasons


def _has_critical_alarm(status: dict[str, Any]) -> bool:
    return any(alarm["severity"] == "critical" for alarm in root_causes(status["alarms"]))


def proof_line(proof: dict[str, Any]) -> tuple[str, str, str]:
    """Return a proof's line as the text before its subject, the subject, and the rest. The subject appears once."""
    subject = _(proof["subject"])
    text = _(proof["text"])
    if named := re.search(rf"(?<!\w){re.escape(subject)}(?!\w)", text, re.IGNORECASE):
        return text[: named.start()], named[0], text[named.end() :]
    return "", subject, f" – {text}"


def reading(name: str) -> str:
    """Return the label for a virtual IP's probe result."""
    return {
        "held": _("held by this gateway"),
        "answered": _("the other gateway answers"),
        "silent": _("does not answer"),
        "blind": _("unknown"),
        "no_carrier": _("no carrier"),
        "conflict": _("another device answers"),
        "refused": _("refused by this gateway's kernel"),
    }.get(name, name)


def failover_plan(status: dict[str, Any]) -> list[str]:
    """Return what a failover will do, step by step, before it is done."""
    peer = status["peer"]
    shared = list_virtual_ips(status)
    if peer is None:
        return [_("Nothing happens: no other gateway has joined this cluster.")]
    here = status["node"]["name"]
    giver, taker = (here, peer["name"]) if status["node"]["role"] == "active" else (peer["name"], here)
    return [
        _("%(giver)s releases %(addresses)s and becomes passive.", giver=giver, addresses=shared),
        _("%(taker)s takes over %(addresses)s and becomes active.", taker=taker, addresses=shared),
        *_pauses(status),
        _("The cluster does not fail back automatically."),
    ]


def _pauses(status: dict[str, Any]) -> Iterator[str]:
    """Yield what guests notice of a failover. Only a rehearsal can tell how long it takes at this site."""
    services = status.get("services") or {}
    yield _("Guests notice a short pause while the addresses move.")
    if status["data"] is not None:
        yield _("Logins and sales pause until the other database accepts writes.")
    if services.get("services") or services.get("hooks"):
        yield _("Services and hooks follow the role. Guests may wait some seconds for them.")
    if status.get("pppoe"):
        yield _("The PPPoE connections are dialled again. Guests have no internet access meanwhile.")


def maintenance_plan(status: dict[str, Any]) -> list[str]:
    """Return what switching maintenance on will do."""
    steps = []
    if status["node"]["role"] == "active" and status["peer"] is not None:
        steps.append(
            _(
                "%(peer)s takes over %(addresses)s first.",
                addresses=list_virtual_ips(status),
                peer=status["peer"]["name"],
            )
        )
    return [
        *steps,
        _("During maintenance this gateway takes over only if the other gateway dies, and a few seconds later."),
        _("Maintenance ends automatically after the time you choose, even after a restart."),
    ]


def left(status: dict[str, Any], peer_informed: bool) -> str:
    """Return the message after leaving; ``status`` is from before."""
    if status["cluster"] is None:
        return _("Joining is cancelled. If the other gateway lists this one as a member, choose “Replace” there.")
    if status["peer"] is None or peer_informed:
        message = _("This gateway has left the cluster.")
    else:
        message = _(
            "This gateway has left the cluster. %(peer)s does not know yet: choose “Replace” there, or leave "
            "there too.",
            peer=status["peer"]["name"],
        )
    return " ".join([message, *_incomplete_copy(status)])


def leave_plan(status: dict[str, Any]) -> list[str]:
    """Return what leaving the cluster will do."""
    return [*_leaving(status), *_incomplete_copy(status)]


def _incomplete_copy(status: dict[str, Any]) -> list[str]:
    """Return a warning for a gateway that leaves before its initial copy is complete."""
    following = (status["data"] or {}).get("following", {})
    if not following.get("copying") or not (following["under_way"] or following["error"]):
        return []
    return [
        _(
            "The initial copy is not complete, so the shared tables may be empty or partial. If so, this "
            "gateway's former data is on the page “Archived data”."
        )
    ]


def _leaving(status: dict[str, Any]) -> list[str]:
    peer = status["peer"]
    if status["node"]["role"] == "standalone":
        return [
            _("This gateway does not serve now, so nothing changes for guests."),
            _("Its cluster settings are removed."),
        ]
    if peer is None:
        return [
            _(
                "This gateway releases %(addresses)s. No gateway answers there any more.",
                addresses=list_virtual_ips(status),
            ),
            _("Its cluster settings are removed."),
        ]
    if peer["role"] == "unknown":
        return [
            _(
                "%(peer)s is unreachable. If it is off, no gateway answers on %(addresses)s any more.",
                peer=peer["name"],
                addresses=list_virtual_ips(status),
            ),
            _(
                "If %(peer)s is gone for good, choose “Replace” instead (`flask cluster replace`). This gateway then "
                "keeps serving.",
                peer=peer["name"],
            ),
            _("The cluster settings and the cluster's key are removed from this gateway."),
        ]
    return [
        _(
            "%(peer)s continues alone with %(addresses)s. If this gateway is active, it fails over first.",
            peer=peer["name"],
            addresses=list_virtual_ips(status),
        ),
        _("The cluster settings and the cluster's key are removed from this gateway."),
        _(
            "No gateway can take over from %(peer)s afterwards. To return, join again with a new pairing code.",
            peer=peer["name"],
        ),
    ]


def replace_plan(status: dict[str, Any]) -> list[str]:
    """Return what replacing the other gateway will do."""
    peer = status["peer"]["name"]
    return [
        _(
            "%(peer)s is removed from the cluster, and the cluster gets a new key. %(peer)s cannot return "
            "automatically.",
            peer=peer,
        ),
        _(
            "Make sure that %(peer)s is dead. If it still serves guests behind a broken cable, repair the cable "
            "instead.",
            peer=peer,
        ),
        _(
            "If %(peer)s is switched on again, it learns that it was replaced and stays out. Press “Replace” on one "
            "gateway only: if each replaces the other, both answer on the virtual IP.",
            peer=peer,
        ),
        _("This gateway keeps its settings, the virtual IPs and the data, and serves alone."),
        _("Data that only %(peer)s had is lost.", peer=peer),
        _(
            "You get a pairing code. On the new machine, choose “Join a cluster” and enter the code. The data is then "
            "copied from this gateway."
        ),
    ]


def preference_status(status: dict[str, Any]) -> str:
    """Return which gateway is preferred and when it takes over again; empty if there is nothing to report."""
    found = status.get("preference")
    if found is None:
        return ""
    if not found["name"]:
        return (
            _(
                "This gateway is preferred. It takes over again after it has been healthy for %(time)s.",
                time=format_duration(found["delay_s"]),
            )
            if status["node"]["role"] == "passive"
            else ""
        )
    if found["left_s"] is not None:
        return _(
            "%(name)s is the preferred gateway: it takes over again in %(time)s.",
            name=found["name"],
            time=format_duration(found["left_s"]),
        )
    if found["why"]:
        return _(
            "%(name)s is the preferred gateway, but does not take over again for now: %(why)s.",
            name=found["name"],
            why=_(found["why"]),
        )
    return ""


def may_take_over(status: dict[str, Any]) -> bool:
    """Return whether this gateway waits for a silent peer, so that an operator may force a takeover."""
    return status["peer"] is not None and status["node"]["phase"] in ("holding", "waiting")


def take_over_plan(status: dict[str, Any]) -> list[str]:
    """Return the steps and risks of a forced takeover."""
    peer = status["peer"]["name"]
    shared = list_virtual_ips(status)
    answers = any(vip["reading"] == "answered" for vip in status["virtual_ips"])
    return [
        _("%(peer)s is unreachable, but the virtual IP still answers. It probably still serves guests.", peer=peer)
        if answers
        else _("%(peer)s is unreachable. This gateway cannot tell whether it still serves guests.", peer=peer),
        _("This gateway takes over %(addresses)s now, without waiting for %(peer)s.", addresses=shared, peer=peer),
        _(
            "If %(peer)s is alive, both answer on the same address (split-brain). Connections break, and guests reach "
            "either gateway at random.",
            peer=peer,
        ),
        _("Both gateways then accept writes. When they reach each other again, the writes of one go to quarantine."),
        _("To be safe, first switch %(peer)s off or pull its cable to the guests.", peer=peer),
    ]


def step(name: str, status: dict[str, Any]) -> str:
    """Return the label of a next step, or of an alarm's topic."""
    if name == "replace":
        return _("Replace %(name)s …", name=status["peer"]["name"] if status["peer"] else "")
    return _(TOPICS[name].label)


# Former names.
duration = format_duration
milliseconds = format_milliseconds
size = format_size
join = join_with_and
visible = escape_controls
with_code = mark_up_code
bare = strip_prefix_length
role = describe_role
active = active_gateway
link_name = describe_link
path_state = describe_path_state
failed_over = describe_failover
addresses = list_virtual_ips
unprobed = describe_unprobed
