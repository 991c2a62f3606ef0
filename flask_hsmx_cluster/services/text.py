"""Texts about services, hooks, guests' connections and the passive gateway's internet access.

Like :mod:`..text.status` it decides nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from ..text import status as words
from ..translate import gettext as _

Kind = Literal["ok", "warn", "bad", "info", "plain"]
#: By kind of news the sign beside the text, so that colour is never the only one.
SIGNS: dict[Kind, str] = {"ok": "✓", "warn": "!", "bad": "✕", "info": "i", "plain": "○"}


# What is said of guests' connections, and of the passive gateway's way out.


@dataclass(frozen=True)
class Row:
    """One thing that follows the role, in words."""

    kind: Kind
    name: str
    text: str

    @property
    def sign(self) -> str:
        return SIGNS[self.kind]


def traffic(told: dict[str, Any], alarms: Sequence[dict[str, Any]] = ()) -> Iterator[tuple[Row, str]]:
    """Yield what to say, each with what to do about it.

    :param told: ``services`` of the status; ``alarms``: its alarms.
    """
    if (tracking := told.get("conntrack") or {}).get("state", "off") != "off":
        yield _connections(tracking, alarms)
    if (way := told.get("passive_internet") or {}).get("state", "off") != "off":
        yield _way_out(way)


def _connections(shown: dict[str, Any], alarms: Sequence[dict[str, Any]]) -> tuple[Row, str]:
    name = _("Guests' connections")
    if shown["state"] == "absent":
        return (
            Row("warn", name, _("conntrackd is not installed: they break at a fail-over.")),
            _("Install the package (Debian: conntrackd). It is used as soon as it is there."),
        )
    if shown["state"] == "down":
        if not shown["problem"]:
            return Row("info", name, _("conntrackd is being started.")), ""
        return (
            Row("warn", name, _("conntrackd does not run (%(why)s): they break at a fail-over.", why=shown["problem"])),
            shown.get("remedy") or _("It is started again automatically."),
        )
    if shown["problem"]:
        return (
            Row("warn", name, _("conntrackd runs, but a step failed: %(why)s", why=shown["problem"])),
            shown.get("remedy") or _("Look at the log of this gateway's agent."),
        )
    if alarm := next((one for one in alarms if one["key"].startswith("conntrack_")), None):
        return Row("warn", name, alarm["text"]), alarm["remedy"]
    if not shown.get("hears", True):
        return Row("info", name, _("conntrackd waits for messages from the other gateway.")), ""
    if shown["active"]:
        text = _("the other gateway is told of each; %(n)s now.", n=shown["entries"].get("own", 0))
    else:
        text = _("those of the active gateway are known here; %(n)s now.", n=shown["entries"].get("peer", 0))
    if (commit := shown["last_commit"]) is not None:
        text += " " + _("Taken over within %(took)s when this gateway last became active.",
                        took=words.milliseconds(commit["took_ms"]))  # fmt: skip
    return Row("ok", name, text), ""


def _way_out(shown: dict[str, Any]) -> tuple[Row, str]:
    name = _("Way to the outside")
    where = _("%(host)s port %(port)s", host=shown["host"], port=shown["port"])
    if shown["state"] == "lending":
        return Row("ok", name, _("the passive gateway reaches the outside through this one.")), ""
    if shown["state"] == "reachable":
        took = words.milliseconds(shown["took_ms"])
        if shown["through_peer"]:
            text = _("%(where)s is reached through the active gateway, within %(took)s.", where=where, took=took)
        else:
            text = _("%(where)s is reached by this gateway's own way, within %(took)s.", where=where, took=took)
        return Row("ok", name, text), ""
    if shown["state"] == "unreachable":
        return (
            Row("warn", name, _("%(where)s cannot be reached: %(why)s.", where=where, why=shown["problem"])),
            _("See whether the active gateway has internet, whether its firewall and net.ipv4.ip_forward let packets "
              "from the sync link pass, and whether this gateway has a name server."),
        )  # fmt: skip
    return Row("info", name, _("whether %(where)s can be reached is not known yet.", where=where)), ""


@dataclass(frozen=True)
class ServicesWords:
    """All that follows the role, in words.

    :param remedy: what to do; may be empty.
    """

    kind: Kind
    text: str
    remedy: str
    rows: tuple[Row, ...]

    @property
    def sign(self) -> str:
        return SIGNS[self.kind]


def describe(status: dict[str, Any]) -> ServicesWords | None:
    """Return what to say of services and hooks; None where nothing follows the role, or there is no cluster."""
    told = status.get("services")
    if told is None or status["cluster"] is None:
        return None
    stated = (*_services(told), *_hooks(told), *_checks(told), *_guests(told))
    of_traffic = tuple(traffic(told, status.get("alarms", ())))
    rows = (*stated, *(row for row, _remedy in of_traffic))
    if not rows and not told["problem"]:
        return None  # what else follows the role has a page of its own
    if told["problem"]:
        return ServicesWords("bad", _("Services do not follow the role: %(why)s", why=told["problem"]), told["remedy"],
                             rows)  # fmt: skip
    if any(row.kind == "bad" for row in stated):
        return ServicesWords("bad", _("A service or a check is not as it should be."),
                             _("It is tried again by itself. Look at its own log on this gateway."), rows)  # fmt: skip
    if any(row.kind == "warn" for row in stated):
        return ServicesWords("warn", _("The services run as they should, but a hook or a check failed."),
                             _("The change of role goes on without it. Look at the log of this gateway's agent."),
                             rows)  # fmt: skip
    for row, remedy in of_traffic:
        if row.kind == "warn":
            return ServicesWords("warn", f"{row.name}: {row.text}", remedy, rows)
    if any(row.kind == "info" for row in stated):
        return ServicesWords("info", _("Services are being started or stopped."), "", rows)
    return ServicesWords("ok", _("Everything that follows the role is as it should be."), "", rows)


def _services(told: dict[str, Any]) -> Iterator[Row]:
    for one in told.get("services", ()):
        name, since = one["name"], words.duration(one["since_s"])
        if one["state"] == "failed":
            text = _("does not run: %(why)s", why=one["problem"]) if one["wanted"] else _(
                "still runs, although this gateway stands by: %(why)s", why=one["problem"])  # fmt: skip
            yield Row("bad", name, text)
        elif one["state"] == "changes":
            yield Row("info", name, _("is being started") if one["wanted"] else _("is being stopped"))
        elif one.get("stale"):
            yield Row("bad", name, _("could not be refreshed: %(why)s", why=one["stale"]))
        elif one["runs"]:
            again = _(" Started again %(n)s times: %(why)s", n=one["restarts"], why=one["problem"])
            where = _("on both gateways") if one["runs_on"] == "both" else _("on the active gateway only")
            text = _("runs %(where)s, for %(time)s.", where=where, time=since)
            yield Row("bad" if one["restarts"] > 1 else "ok", name, text + (again if one["restarts"] > 1 else ""))
        else:
            yield Row("plain", name, _("stands by: it runs on the active gateway only"))


def _checks(told: dict[str, Any]) -> Iterator[Row]:
    for one in told.get("checks", ()):
        name = _("Check %(name)s", name=one["name"])
        if one["state"] == "unknown":
            yield Row("plain", name, _("not carried out yet"))
            continue
        ago = words.duration(one["checked_s"])
        if one["state"] == "good":
            yield Row("ok", name, _("was in order %(time)s ago", time=ago))
        else:
            yield Row("bad" if one["moves_role"] else "warn", name,
                      _("failed %(time)s ago: %(why)s", time=ago, why=one["problem"]))  # fmt: skip


def _guests(told: dict[str, Any]) -> Iterator[Row]:
    for one in told.get("guest_checks", ()):
        name, served, standby = _("Check %(name)s", name=one["name"]), one["served"], one["standby"]
        if not one["address"]:
            yield Row("plain", name, _("not carried out: the settings have no shared address for it on %(port)s",
                                       port=one["port"]))  # fmt: skip
        elif served["state"] == "bad":
            yield Row("bad", name, _("guests are not served: %(why)s", why=served["problem"]))
        elif standby["state"] == "bad":
            yield Row("bad", name, _("this gateway could not serve guests: %(why)s", why=standby["problem"]))
        elif problem := served["problem"] or standby["problem"]:
            yield Row("plain", name, _("is being repeated: %(why)s", why=problem))
        elif served["state"] == "good":
            yield Row("ok", name, _("guests are served") if one["active"] else _("the active gateway serves guests"))
        elif standby["state"] == "good":
            yield Row("ok", name, _("this gateway could serve guests"))
        else:
            yield Row("plain", name, _("not carried out yet") if one["active"] else _("left to the active gateway"))


def _hooks(told: dict[str, Any]) -> Iterator[Row]:
    steps = {
        "before_active": _("before this gateway becomes active"), "after_active": _("once it is active"),
        "before_passive": _("before it hands over"), "after_passive": _("once it stands by"),
    }  # fmt: skip
    for one in told.get("hooks", ()):
        name = _("Hook %(name)s", name=one["name"])
        step = steps[one["step"]]
        if one["state"] == "failed":
            yield Row("warn", name, _("%(step)s: failed %(time)s ago: %(why)s", step=step,
                                      time=words.duration(one["called_s"]), why=one["problem"]))  # fmt: skip
        elif one["state"] == "done":
            yield Row("ok", name, _("%(step)s: done %(time)s ago, took %(took)s", step=step,
                                    time=words.duration(one["called_s"]), took=words.milliseconds(one["took_ms"])),
                      )  # fmt: skip
        else:
            yield Row("plain", name, _("%(step)s: not called yet", step=step))
