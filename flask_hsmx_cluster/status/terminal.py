"""The text of ``flask cluster status``: the headline, the alarms, and a table of the cluster's parts."""

from __future__ import annotations

from collections.abc import Iterator

import click

from .. import alarms
from ..arbiter import text as arbiter_words
from ..core.cli.table import Row, print_line, print_table
from ..files import text as files_words
from ..notify import text as notify_words
from ..replication import text as data_words
from ..services import text as services_words
from ..text import status as words
from ..text.status import Kind
from ..values import Json
from .next_step import next_step

_ROLES: dict[str, Kind] = {"active": "ok", "passive": "ok", "unknown": "bad"}
_READINGS: dict[str, Kind] = {"held": "ok", "answered": "ok", "blind": "plain"}
_PATHS: dict[str, Kind] = {"up": "ok", "down": "bad"}


def print_status(status: Json) -> None:
    """Print an answer to the verb ``status``."""
    print_line(f"{words.headline(status)}.", bold=True)
    _print_alarms(status["alarms"])
    click.echo()
    if status["cluster"] is not None:
        _print_summary(status)
        click.echo()
    print_table([*_gateway_rows(status), *_network_rows(status), *_feature_rows(status)])
    _print_advice(status)


def _print_advice(status: Json) -> None:
    notices = [words.notice(status), notify_words.notice(status)]
    step = next_step(status)
    if any(notices) or step != "failover":
        click.echo()
    for notice in filter(None, notices):
        print_line(notice)
    if step != "failover":
        print_line(f"Next step: {words.step(step, status).removesuffix(' …')}", bold=True)


def _print_alarms(raised: list[Json]) -> None:
    """Print each root cause with its remedy, and below it the alarms that follow from it."""
    raised = alarms.by_severity(raised)
    roots = {alarm["key"] for alarm in raised if not alarm.get("cause")}
    if raised:
        click.echo()
    for alarm in raised:
        if alarm.get("cause") in roots:
            continue
        print_line(f"{alarm['text']} {alarm['remedy']}".rstrip(), "bad" if alarm["severity"] == "critical" else "warn")
        for consequence in raised:
            if consequence.get("cause") == alarm["key"] and alarm["key"] in roots:
                print_line(consequence["text"], prefix="  - ")


def _print_summary(status: Json) -> None:
    for line in filter(None, (words.since(status), " ".join(words.details(status)), words.preference_status(status))):
        print_line(line)
    print_line(" ".join(["Would a failover work now?", words.readiness(status)[1], *words.obstacles(status)]))
    for fault in words.faults(status):
        print_line(fault, "bad")


def _gateway_rows(status: Json) -> Iterator[Row]:
    gateways = list(filter(None, (status["node"], status["peer"])))
    split_brain = [gateway["role"] for gateway in gateways] == ["active", "active"]
    for label, gateway in zip(("This gateway", "Other gateway"), gateways, strict=False):
        kind = "bad" if split_brain else _ROLES.get(gateway["role"], "plain")
        yield Row(label, kind, f"{gateway['name']} ({words.role(gateway['role']).lower()})")


def _network_rows(status: Json) -> Iterator[Row]:
    if status["cluster"] is None:
        return
    for vip in status["virtual_ips"]:
        text = f"{vip['address']} on {vip['port']}: {vip['text'] or words.reading(vip['reading'])}"
        yield Row("Virtual IP", _READINGS.get(vip["reading"], "bad"), text)
    for path in status["paths"]:
        yield Row("Heartbeats", _PATHS.get(path["state"], "plain"), _describe_path(path))
    if (arbiter := arbiter_words.describe(status)) is not None:
        yield Row(arbiter.name, arbiter.kind, arbiter.text)


def _describe_path(path: Json) -> str:
    details = []
    if path["heard_ms"] is not None:
        details.append(f"last {words.milliseconds(path['heard_ms'])} ago")
    if path["state"] == "up":
        details += [f"round trip {words.milliseconds(path['rtt_ms'])}", f"loss {path['loss_percent']:.0f} %"]
    if path["why"]:
        details.append(path["why"])
    state = f"{path['name']}: {words.path_state(path['state'])}"
    return f"{state} ({', '.join(details)})" if details else state


def _feature_rows(status: Json) -> Iterator[Row]:
    if (data := data_words.describe(status)) is not None:
        yield Row("Data", data.kind, f"{data.text} {data.remedy}".rstrip())
        details = (data.progress, *(f"{label}: {value}" for label, value in data.facts))
        yield from (Row("", None, line) for line in details if line)
    if (files := files_words.describe(status)) is not None:
        yield Row("Files", files.kind, f"{files.text} {files.remedy}".rstrip())
        if files.progress:
            yield Row("", None, files.progress)
    if (services := services_words.describe(status)) is not None:
        yield Row("Services", services.kind, f"{services.text} {services.remedy}".rstrip())
