"""Texts about status, settings and planned actions, for the pages and the command line.

The functions only format the agent's answers; they decide nothing.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Literal

from markupsafe import Markup, escape

from ..alarms import root_causes
from ..sentence import Sentence
from ..translate import format_time, ngettext, number
from ..translate import gettext as _

#: Control characters, line separators, bidirectional controls and lone surrogates.
_UNSAFE = re.compile("[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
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
Kind = Literal["ok", "warn", "bad", "info", "plain"]
#: A symbol for each kind of status, so that colour is never the only cue.
SIGNS = {"ok": "✓", "warn": "!", "bad": "✕", "info": "i", "plain": "○"}
#: Symbol and label for each sharing mode of a table or field.
SHARED = {
    "shared": ("⇄", Sentence("shared")),
    "bulk": ("⇢", Sentence("bulk: shared, may lag")),
    "local": ("⌂", Sentence("local: each gateway has its own")),
    "mirrored": ("⇋", Sentence("swapped between the gateways")),
    "computed": ("=", Sentence("computed")),
}


def visible(text: str) -> str:
    r"""Return untrusted text with control characters escaped, as in ``\u001b``."""
    return _UNSAFE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def with_code(text: str) -> Markup:
    """Return a text as HTML, with the commands between its backticks as code."""
    return Markup(re.sub("`([^`]+)`", r"<code>\1</code>", str(escape(text))))


def shared(kind: str) -> str:
    """Return the label of a table's or field's sharing mode."""
    return _(SHARED[kind][1])


def table_count(counts: Mapping[str, int]) -> str:
    """Return how many tables are shared: ``9 shared, 1 bulk, 7 local; 2 of them not declared``."""
    if counts["not_declared"]:
        return _("%(shared)s shared, %(bulk)s bulk, %(local)s local; %(not_declared)s of them not declared", **counts)
    return _("%(shared)s shared, %(bulk)s bulk, %(local)s local", **counts)


def duration(seconds: float | None) -> str:
    """Return a length of time in its two largest units: ``3 days 4 h``, ``2 min 5 s``, ``12 s``."""
    if seconds is None:
        return "–"
    if 0 <= seconds < 1:
        return _("less than 1 s")
    left = max(0, int(seconds))
    days, left = divmod(left, 86400)
    hours, left = divmod(left, 3600)
    minutes, left = divmod(left, 60)
    if days:
        text = ngettext("1 day", "%(n)s days", days)
        return f"{text} {hours} h" if hours else text
    if hours:
        return f"{hours} h {minutes} min" if minutes else f"{hours} h"
    if minutes:
        return f"{minutes} min {left} s" if left else f"{minutes} min"
    return f"{left} s"


def milliseconds(value: float | None) -> str:
    """Return a short time: ``0.3 ms``, ``45 ms``, ``2.1 s``, ``1 min 5 s``."""
    if value is None:
        return "–"
    if round(value) < 1000:
        return f"{number(value, 1 if value < 10 and value % 1 else 0)} ms"
    return f"{number(value / 1000, 1)} s" if value < 60_000 else duration(value / 1000)


def size(count: int) -> str:
    """Return a number of bytes in PostgreSQL's units: ``512 B``, ``16 MB``, ``1.5 GB``."""
    value = float(max(0, count))
    unit = "B"
    for larger in ("kB", "MB", "GB", "TB"):
        if value < 1024:
            break
        value = value / 1024
        unit = larger
    return f"{value:.0f} {unit}" if value >= 10 or unit == "B" else f"{number(value, 1)} {unit}"


def notice(status: dict[str, Any]) -> str:
    """Return the notice about unreplicated data; empty if everything is replicated."""
    text = NOTICES[status["data"] is not None, status["files"] is not None]
    return _(text) if text else ""


def join(items: Sequence[str]) -> str:
    """Return ``a``, ``a and b``, or ``a, b and c``."""
    if len(items) < 2:
        return "".join(items)
    return _("%(several)s and %(last)s", several=", ".join(items[:-1]), last=items[-1])


def addresses(status: dict[str, Any]) -> str:
    """Return the virtual IPs without prefix length, joined."""
    return join([bare(vip["address"]) for vip in status["virtual_ips"]])


def bare(address: str) -> str:
    """Return an address without its prefix length."""
    return address.partition("/")[0]


def role(name: str) -> str:
    """Return the word for a role."""
    return {
        "active": _("Active"),
        "passive": _("Passive"),
        "standalone": _("Standalone"),
        "unknown": _("Unreachable"),
    }.get(name, name)


def active(status: dict[str, Any]) -> dict[str, Any] | None:
    """Return id, name, ``since_s`` and ``why`` of the active gateway; None if none is known to be active."""
    if "active" in status:
        return status["active"] or None
    # The web app was upgraded, and the agent is not restarted yet.
    found = (gateway for gateway in (status["node"], status["peer"]) if gateway and gateway["role"] == "active")
    return next(({"since_s": None, "why": "", **gateway} for gateway in found), None)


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
    if serving := active(status):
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
    if not active(status) or is_split or "critical" in severities:
        return "bad"
    return "warn" if severities or not status["readiness"]["ready"] else "ok"


def since(status: dict[str, Any], show_time: Callable[[float], str] = format_time) -> str:
    """Return since when and why the active gateway serves; empty if that is not known."""
    serving = active(status)
    if serving is None or serving["since_s"] is None:
        return ""
    when = show_time(time.time() - serving["since_s"])
    age = duration(serving["since_s"])
    if not serving["why"]:
        return _("Since %(when)s (%(age)s).", when=when, age=age)
    return _("Since %(when)s (%(age)s), because %(why)s.", when=when, age=age, why=visible(_(serving["why"])))


def details(status: dict[str, Any]) -> list[str]:
    """Return the sentences below the headline: where the active gateway answers, and the state of the other one."""
    if status["cluster"] is None:
        return []
    is_usual = status["node"]["phase"] in ("leading", "following")
    is_alarmed = any(alarm["key"] == "hold" for alarm in root_causes(status["alarms"]))  # its text is the phase
    phase = "" if is_usual or is_alarmed else _(status["node"]["phase_text"])
    return list(filter(None, (_answers(status), _other(status), phase)))


def _answers(status: dict[str, Any]) -> str:
    if not (serving := active(status)):
        return ""
    answering = join([bare(vip["address"]) for vip in status["virtual_ips"] if vip["reading"] != "refused"])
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


def step(name: str, status: dict[str, Any]) -> str:
    """Return the label of a next step, or of an alarm's topic; see :mod:`..alarms`."""
    return {
        "create": _("Create a cluster"),
        "pair": _("Show a pairing code"),
        "failover": _("Fail over …"),
        "replace": _("Replace %(name)s …", name=status["peer"]["name"] if status["peer"] else ""),
        "reconnect": _("Reconnect the sync cable"),
        "end_maintenance": _("End maintenance …"),
        "leave": _("Leave the cluster …"),
        "links": _("Check the links"),
        "settings": _("Open the settings"),
        "conflict": _("Compare the settings"),
        "networks": _("Open IP aliases and networks"),
        "data": _("Check the replication"),
        "verify": _("Compare the data"),
        "coverage": _("Check the shared tables"),
        "services": _("Check the services"),
        "quarantine": _("Open quarantine"),
        "files": _("Check the files"),
        "pppoe": _("Check the PPPoE connections"),
        "notifications": _("Check the notifications"),
        "firewall": _("Check the firewall rules"),
        "certificates": _("Open certificates and upgrades"),
        "rehearsal": _("Open the rehearsal"),
        "events": _("Show the events"),
    }[name]


def path_state(state: str) -> str:
    """Return the word for a path's state."""
    return {"up": _("up"), "down": _("down"), "unknown": _("unknown")}.get(state, state)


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


def unprobed(count: int) -> str:
    """Return the warning about new addresses that were saved without a conflict probe."""
    return _(
        "%(n)s of the new addresses were not probed on the network, because there are too many at once. An "
        "alarm appears if another device uses one of them.",
        n=count,
    )


def failed_over(answer: dict[str, Any]) -> str:
    """Return the confirmation of a failover."""
    return _("%(name)s is active now. It took %(time)s.", name=answer["to"], time=milliseconds(answer["took_ms"]))


def failover_plan(status: dict[str, Any]) -> list[str]:
    """Return what a failover will do, step by step, before it is done."""
    peer = status["peer"]
    shared = addresses(status)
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
            _("%(peer)s takes over %(addresses)s first.", addresses=addresses(status), peer=status["peer"]["name"])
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
            _("This gateway releases %(addresses)s. No gateway answers there any more.", addresses=addresses(status)),
            _("Its cluster settings are removed."),
        ]
    if peer["role"] == "unknown":
        return [
            _(
                "%(peer)s is unreachable. If it is off, no gateway answers on %(addresses)s any more.",
                peer=peer["name"],
                addresses=addresses(status),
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
            addresses=addresses(status),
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


def link_name(kind: str) -> str:
    """Return the label of a link kind."""
    return {"sync": _("Sync link"), "backup": _("Backup link"), "service": _("Guest network link")}.get(kind, kind)


def preference_status(status: dict[str, Any]) -> str:
    """Return which gateway is preferred and when it takes over again; empty if there is nothing to report."""
    found = status.get("preference")
    if found is None:
        return ""
    if not found["name"]:
        return (
            _(
                "This gateway is preferred. It takes over again after it has been healthy for %(time)s.",
                time=duration(found["delay_s"]),
            )
            if status["node"]["role"] == "passive"
            else ""
        )
    if found["left_s"] is not None:
        return _(
            "%(name)s is the preferred gateway: it takes over again in %(time)s.",
            name=found["name"],
            time=duration(found["left_s"]),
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
    shared = addresses(status)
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
