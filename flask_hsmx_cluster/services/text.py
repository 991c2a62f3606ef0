"""Texts about services, hooks, guests' connections and the passive gateway's internet access."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from ..core.health.alarm_kinds import identify
from ..core.health.status import AlarmStatus, Status
from ..core.health.text import SIGNS, Kind, Row, describe_separation
from ..core.i18n.formats import format_duration, format_milliseconds
from ..core.i18n.simulated import is_simulated
from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import number
from .api import SERVICES_TOPIC, STATUS, ConntrackStatus, PassiveInternetStatus, ServicesStatus
from .config import describe_guest_check


def describe_conntrack_and_internet(
    report: ServicesStatus, alarms: Sequence[AlarmStatus] = (), is_separated: bool = False
) -> Iterator[tuple[Row, str]]:
    """Yield the status rows about connection tracking and about the passive gateway's internet access.

    :param report: the ``services`` section of the cluster status.
    :param alarms: the current alarms, which supply the remedy of each row.
    :param is_separated: whether no direct link joins the gateways.
    """
    if (conntrack := report.get("conntrack")) and conntrack.get("state", "off") != "off":
        yield _describe_conntrack(conntrack, alarms)
    if (internet := report.get("passive_internet")) and internet.get("state", "off") != "off":
        yield _describe_passive_internet(internet, is_separated)


def _describe_conntrack(conntrack: ConntrackStatus, alarms: Sequence[AlarmStatus]) -> tuple[Row, str]:
    name = _("Guests' connections")
    if conntrack["state"] == "absent":
        return (
            Row("warn", name, _("conntrackd is not installed: connections will break at a failover.")),
            _("Run `apt-get install conntrackd`. It is then used automatically."),
        )
    if conntrack["state"] == "down":
        if not conntrack["problem"]:
            return Row("info", name, _("conntrackd is starting.")), ""
        return (
            Row(
                "warn",
                name,
                _(
                    "conntrackd is not running (%(why)s): connections will break at a failover.",
                    why=conntrack["problem"],
                ),
            ),
            _(conntrack.get("remedy", "")) or _("It is restarted automatically."),
        )
    if conntrack["problem"]:
        return (
            Row("warn", name, _("conntrackd is running, but a step failed: %(why)s", why=conntrack["problem"])),
            _(conntrack.get("remedy", "")) or _("See the agent's log: journalctl -u hsmx-cluster-agent"),
        )
    if alarm := next((entry for entry in alarms if entry["key"].startswith("conntrack_")), None):
        return Row("warn", name, _(alarm["text"])), _(alarm["remedy"])
    if not conntrack.get("hears", True):
        return Row("info", name, _("conntrackd is waiting for messages from the other gateway.")), ""
    if conntrack["active"]:
        text = _("replicated to the other gateway; currently %(n)s.", n=number(conntrack["entries"].get("own", 0)))
    else:
        text = _("replicated from the active gateway; currently %(n)s.", n=number(conntrack["entries"].get("peer", 0)))
    if (commit := conntrack["last_commit"]) is not None:
        text += " " + _(
            "Taken over in %(took)s when this gateway last became active.", took=format_milliseconds(commit["took_ms"])
        )
    return Row("ok", name, text), ""


def _describe_passive_internet(internet: PassiveInternetStatus, is_separated: bool) -> tuple[Row, str]:
    name = _("Internet access")
    where = _("%(host)s port %(port)s", host=internet["host"], port=internet["port"])
    if is_separated and (internet["state"] in ("lending", "unreachable") or internet.get("through_peer")):
        return Row("info", name, _("waits for the link to the other gateway.")), ""
    if internet["state"] == "lending":
        return Row("ok", name, _("the passive gateway reaches the internet through this gateway.")), ""
    if internet["state"] == "reachable":
        took = format_milliseconds(internet["took_ms"])
        if internet["through_peer"]:
            text = _("%(where)s is reachable through the active gateway (%(took)s).", where=where, took=took)
        else:
            text = _("%(where)s is reachable through this gateway's own uplink (%(took)s).", where=where, took=took)
        return Row("ok", name, text), ""
    if internet["state"] == "unreachable":
        return (
            Row("warn", name, _("%(where)s is not reachable: %(why)s.", where=where, why=internet["problem"])),
            _(
                "Check that the active gateway has internet access, that its firewall and net.ipv4.ip_forward allow "
                "packets from the sync link, and that this gateway has a name server."
            ),
        )
    return Row("info", name, _("%(where)s has not been checked yet.", where=where)), ""


@dataclass(frozen=True)
class ServicesSummary:
    """The status of all services, hooks and checks as text.

    :param remedy: what to do; may be empty.
    """

    kind: Kind
    text: str
    remedy: str
    rows: tuple[Row, ...]

    @property
    def sign(self) -> str:
        return SIGNS[self.kind]


def describe(status: Status) -> ServicesSummary | None:
    """Return the status texts; None without services, hooks and checks, or outside a cluster."""
    report = STATUS.of(status)
    if report is None or status["cluster"] is None:
        return None
    declared_rows = (
        *_describe_services(report),
        *_describe_hooks(report),
        *_describe_checks(report),
        *_describe_guest_checks(report),
    )
    traffic_rows = tuple(describe_conntrack_and_internet(report, status["alarms"], bool(describe_separation(status))))
    rows = (*declared_rows, *(row for row, _remedy in traffic_rows))
    if not rows and not report["problem"]:
        return None  # Other features, such as PPPoE, show their status on their own pages.
    if report["problem"]:
        return ServicesSummary(
            "bad",
            _("Services cannot be started or stopped with the role: %(why)s", why=report["problem"]),
            _(report["remedy"]),
            rows,
        )
    if any(row.kind == "bad" for row in declared_rows):
        return ServicesSummary(
            "bad",
            _("A service or a check is failing."),
            _("It is retried automatically. See the service's log on this gateway."),
            rows,
        )
    if any(row.kind == "warn" for row in declared_rows):
        return ServicesSummary(
            "warn",
            _("All services are working, but a hook or a check failed."),
            _("This does not stop a failover. See the agent's log: journalctl -u hsmx-cluster-agent"),
            rows,
        )
    for row, remedy in traffic_rows:
        if row.kind == "warn":
            return ServicesSummary(
                "warn", f"{row.name}: {row.text}", remedy, tuple(other for other in rows if other is not row)
            )
    if any(row.kind == "info" for row in declared_rows):
        return ServicesSummary("info", _("Services are being started or stopped."), "", rows)
    alarms = (identify(alarm["key"]) for alarm in status["alarms"])
    if any(of_peer and kind.topic == SERVICES_TOPIC.name for kind, _subject, of_peer in alarms):
        return ServicesSummary(
            "info", _("The services work on this gateway, but the other one has an alarm."), "", rows
        )
    return ServicesSummary("ok", _("All services, hooks and checks are working."), "", rows)


def _describe_services(report: ServicesStatus) -> Iterator[Row]:
    for service in report.get("services", ()):
        name = service["name"]
        since = format_duration(service["since_s"])
        if service["state"] == "failed":
            text = (
                _("not running: %(why)s", why=service["problem"])
                if service["wanted"]
                else _("still running, although this gateway is passive: %(why)s", why=service["problem"])
            )
            yield Row("bad", name, text)
        elif service["state"] == "changes":
            yield Row("info", name, _("starting") if service["wanted"] else _("stopping"))
        elif service.get("stale"):
            yield Row("bad", name, _("could not be refreshed: %(why)s", why=service["stale"]))
        elif service["runs"]:
            if service["runs_on"] == "both":
                text = _("running for %(time)s; runs on both gateways.", time=since)
            else:
                text = _("running for %(time)s; runs on the active gateway only.", time=since)
            restarts = _("Restarted %(n)s times: %(why)s", n=service["restarts"], why=service["problem"])
            is_flapping = service["restarts"] > 1
            yield Row(
                "bad" if is_flapping else "ok", name, f"{text} {restarts}" if is_flapping else text, service["since_s"]
            )
        else:
            yield Row("plain", name, _("stopped; runs on the active gateway only"))


def _describe_checks(report: ServicesStatus) -> Iterator[Row]:
    for check in report.get("checks", ()):
        name = _("Check %(name)s", name=check["name"])
        if check["state"] == "unknown":
            yield Row("plain", name, _("not run yet"))
            continue
        ago = format_duration(check["checked_s"])
        if check["state"] == "good":
            yield Row("ok", name, _("passed %(time)s ago", time=ago))
        else:
            yield Row(
                "bad" if check["moves_role"] else "warn",
                name,
                _("failed %(time)s ago: %(why)s", time=ago, why=check["problem"]),
            )


def _describe_guest_checks(report: ServicesStatus) -> Iterator[Row]:
    for check in report.get("guest_checks", ()):
        name = _("Check %(name)s", name=_(describe_guest_check(check["name"], check["port"])))
        served = check["served"]
        standby = check["standby"]
        if not check["address"]:
            yield Row("plain", name, _("not run: %(port)s has no virtual IP or guest network", port=check["port"]))
        elif served["state"] == "bad":
            yield Row("bad", name, _("guests are not served: %(why)s", why=served["problem"]))
        elif standby["state"] == "bad":
            yield Row("bad", name, _("the self-test fails: %(why)s", why=standby["problem"]))
        elif problem := served["problem"] or standby["problem"]:
            yield Row("plain", name, _("retrying: %(why)s", why=problem))
        elif served["state"] == "good":
            yield Row("ok", name, _("passes") if check["active"] else _("passes on the active gateway"))
        elif standby["state"] == "good":
            yield Row("ok", name, _("the self-test passes"))
        else:
            yield Row("plain", name, _("not run yet") if check["active"] else _("checked by the active gateway"))


def _describe_hooks(report: ServicesStatus) -> Iterator[Row]:
    steps = {
        "before_active": _("before this gateway becomes active"),
        "after_active": _("after this gateway becomes active"),
        "before_passive": _("before this gateway becomes passive"),
        "after_passive": _("after this gateway becomes passive"),
    }
    for hook in report.get("hooks", ()):
        name = _("Hook %(name)s", name=hook["name"])
        step = steps[hook["step"]]
        if hook["state"] == "failed":
            yield Row(
                "warn",
                name,
                _(
                    "%(step)s: failed %(time)s ago: %(why)s",
                    step=step,
                    time=format_duration(hook["called_s"]),
                    why=hook["problem"],
                ),
            )
        elif hook["state"] == "done" and is_simulated():
            yield Row("ok", name, _("%(step)s: done %(time)s ago", step=step, time=format_duration(hook["called_s"])))
        elif hook["state"] == "done":
            yield Row(
                "ok",
                name,
                _(
                    "%(step)s: done %(time)s ago, took %(took)s",
                    step=step,
                    time=format_duration(hook["called_s"]),
                    took=format_milliseconds(hook["took_ms"]),
                ),
            )
        else:
            yield Row("plain", name, _("%(step)s: not called yet", step=step))
