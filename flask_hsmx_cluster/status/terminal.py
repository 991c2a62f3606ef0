"""The text of ``flask cluster status``: the headline, the alarms, and a table of the cluster's parts."""

from collections.abc import Iterator

from ..arbiter import text as arbiter_text
from ..core.cli import stdout
from ..core.cli.table import Row, print_line, print_table
from ..core.health.alarms import sort_by_severity
from ..core.health.status import AlarmStatus, PathStatus, Status
from ..core.health.text import Kind, describe_heartbeat_path_state, describe_role
from ..core.health.verdict import get_verdict, is_split_brain
from ..core.i18n.formats import format_milliseconds
from ..dhcp import text as dhcp_text
from ..files import text as files_text
from ..notify import text as notify_text
from ..replication import text as data_text
from ..services import text as services_text
from . import text as status_text
from .consequences import list_explained_topics
from .next_step import next_step
from .repairs import find_repair

_ROLES: dict[str, Kind] = {"active": "ok", "passive": "ok", "unknown": "bad"}
_READINGS: dict[str, Kind] = {"held": "ok", "answered": "ok", "blind": "plain"}
_PATHS: dict[str, Kind] = {"up": "ok", "down": "bad"}


def print_status(status: Status) -> None:
    """Print the status."""
    print_line(f"{status_text.describe_headline(status)}.", bold=True)
    raised = sort_by_severity(status["alarms"])
    if cause := status_text.describe_cause(status):
        verdict = get_verdict(status)
        raised.sort(key=lambda alarm: alarm["key"] != verdict["alarm"])
        if verdict["alarm"] is None:
            print_line(cause)
        elif raised[0]["text"] not in cause:  # the verdict knows both gateways, so its words are better
            raised[0] = {**raised[0], "text": cause, "remedy": verdict["remedy"]}
    _print_alarms(raised)
    if (active := status.get("active")) and (why_stays := active.get("why_stays")):
        print_line(why_stays)
    if pending_fetch := files_text.describe_pending_fetch(status):
        print_line(pending_fetch)
    if last_served := status_text.describe_last_served(status)[0]:
        print_line(last_served)
    stdout.write()
    if status["cluster"] is not None:
        _print_summary(status)
        stdout.write()
    print_table([*_build_gateway_rows(status), *_build_network_rows(status), *_build_feature_rows(status)])
    _print_advice(status)


def _print_advice(status: Status) -> None:
    notices = [status_text.describe_unreplicated_data(status), notify_text.notice(status)]
    step = next_step(status)
    if any(notices) or step != "failover":
        stdout.write()
    for notice in filter(None, notices):
        print_line(notice)
    if step != "failover":
        print_line(f"Next step: {status_text.describe_next_step(step, status).removesuffix(' …')}", bold=True)
    if step == "repair" and (repair := find_repair(status)):
        for line in repair.steps:
            print_line(line, prefix="  - ")


def _print_alarms(raised: list[AlarmStatus]) -> None:
    """Print each root cause with its remedy, and below it the alarms that follow from it."""
    roots = {alarm["key"] for alarm in raised if not alarm.get("cause")}
    for alarm in raised:
        if alarm.get("cause") in roots:
            continue
        print_line(f"{alarm['text']} {alarm['remedy']}".rstrip(), "bad" if alarm["severity"] == "critical" else "warn")
        for consequence in raised:
            if consequence.get("cause") == alarm["key"] and alarm["key"] in roots:
                print_line(consequence["text"], prefix="  - ")


def _print_summary(status: Status) -> None:
    for line in filter(
        None,
        (
            f"{status_text.describe_roles(status)}. {status_text.describe_active_since(status)}".rstrip(),
            " ".join(status_text.list_headline_details(status)),
            status_text.describe_preferred_gateway(status),
        ),
    ):
        print_line(line)
    print_line(
        " ".join(
            [
                "Would a failover work now?",
                status_text.describe_readiness(status)[1],
                *status_text.list_obstacles(status),
            ]
        )
    )
    for fault in status_text.list_faults(status):
        print_line(fault, "bad")


def _build_gateway_rows(status: Status) -> Iterator[Row]:
    gateways = list(filter(None, (status["node"], status["peer"])))
    for label, gateway in zip(("This gateway", "Other gateway"), gateways, strict=False):
        kind = "bad" if is_split_brain(status) else _ROLES.get(gateway["role"], "plain")
        yield Row(label, kind, f"{gateway['name']} ({describe_role(gateway['role']).lower()})")


def _build_network_rows(status: Status) -> Iterator[Row]:
    if status["cluster"] is None:
        return
    for vip in status["virtual_ips"]:
        text = f"{vip['address']} on {vip['port']}: {vip['text'] or status_text.describe_probe(vip['reading'])}"
        yield Row("Virtual IP", _READINGS.get(vip["reading"], "bad"), text)
    for path in status["paths"]:
        yield Row("Heartbeats", _PATHS.get(path["state"], "plain"), _describe_path(path))
    if (arbiter := arbiter_text.describe(status)) is not None:
        yield Row(arbiter.name, arbiter.kind, arbiter.text)


def _describe_path(path: PathStatus) -> str:
    details = []
    if path["heard_ms"] is not None:
        details.append(f"last {format_milliseconds(path['heard_ms'])} ago")
    if path["state"] == "up":
        details += [f"round trip {format_milliseconds(path['rtt_ms'])}", f"loss {path['loss_percent']:.0f} %"]
    if path["why"]:
        details.append(path["why"])

    summary = f"{path['name']}: {describe_heartbeat_path_state(path['state'])}"
    return f"{summary} ({', '.join(details)})" if details else summary


def _build_feature_rows(status: Status) -> Iterator[Row]:
    if (data := data_text.describe(status)) is not None:
        remedy = "" if "data" in list_explained_topics(status) else data.remedy
        yield Row("Data", data.kind, f"{data.text} {remedy}".rstrip())
        details = (data.progress, *(f"{label}: {value}" for label, value in data.facts))
        yield from (Row("", None, line) for line in details if line)
    if (files := files_text.describe(status)) is not None:
        yield Row("Files", files.kind, f"{files.text} {files.remedy}".rstrip())
        if files.progress:
            yield Row("", None, files.progress)
    if (lease := dhcp_text.describe(status)) is not None:
        yield Row("Uplink", lease.kind, lease.text)
    if (services := services_text.describe(status)) is not None:
        yield Row("Services", services.kind, f"{services.text} {services.remedy}".rstrip())
