"""The operator's commands: form a cluster, show its status, fail over."""

from __future__ import annotations

import getpass
import os
import sys
from contextlib import suppress

import click

from .. import alarms
from ..arbiter import text as arbiter_words
from ..errors import Finding, RequestRefused
from ..extension import state
from ..files import text as files_words
from ..files.cli import print_files
from ..replication import text as data_words
from ..replication.cli import print_data
from ..services import text as services_words
from ..services.cli import print_services
from ..settings import fields, parsing
from ..settings import model as settings
from ..settings.values import Json
from ..text import promise as text_promise
from ..text import status as words
from ..translate import gettext as _
from ..verbs import EVENT_LIMIT, MAINTENANCE_TIME
from .base import Time, Typed, call, checked, command, ends, int_range, print_finding, print_json, say

# ---- forming ----


@command
@click.option("--virtual-ip", "virtual_ips", multiple=True, required=True,
              type=Typed("ADDRESS/PREFIX@PORT[,off-subnet][,virtual-mac]", fields.virtual_ip),
              help="Address that is always on the active gateway. Once or twice.")
@ends
@click.option("--heartbeat-ms", type=Time("ms"), default=settings.HEARTBEAT_MS[1], show_default=True)
@click.option("--ping-pongs", type=int, default=settings.PING_PONGS[1], show_default=True,
              help="Unanswered probes on each path before a fail-over.")
@click.option("--lease-s", type=Time("s"), default=settings.LEASE_S[1], show_default=True)
@click.option("--boot-hold-s", type=Time("s"), default=settings.BOOT_HOLD_S[1], show_default=True)
@click.option("--announce-refresh-s", type=Time("s"), default=settings.ANNOUNCE_REFRESH_S[1], show_default=True)
@click.option("--stale-wait", type=Typed("SECONDS|never", parsing.stale_wait), default=str(settings.STALE_WAIT_S[1]),
              show_default=True, help="How much longer a gateway that starts alone waits if its data may be older.")
@click.option("--reference", "references", multiple=True,
              type=Typed("ADDRESS", lambda text: str(fields.reference(text))),
              help="Address that a healthy gateway can reach. Up to 4 times.")
def create(
    virtual_ips: tuple[Json, ...], sync: Json, backup: Json | None, service: Json | None,
    references: tuple[str, ...], stale_wait: int | None, as_json: bool, **numbers: int,
) -> None:
    """Create a cluster on this gateway, and print the pairing code for the other one."""
    node = call("status")["node"]
    ends = {"sync": sync, "backup": backup, "service": service}
    wanted = {
        "cluster_id": "",
        "nodes": [{"node_id": node["id"], "name": node["name"]}],
        "virtual_ips": list(virtual_ips),
        "links": [{"kind": kind, "ends": {node["id"]: end}} for kind, end in ends.items() if end],
        "advanced": {**numbers, "stale_wait_s": stale_wait, "references": list(references)},
    }
    checked(wanted, node["id"])
    answer = call("create", settings=wanted)
    if as_json:
        return print_json(answer)
    say(_("The cluster is created and this gateway is active."))
    _print_code(answer, words.bare(sync["address"]))


@command
def pairing_code(as_json: bool) -> None:
    """Print a new pairing code for the other gateway."""
    answer = call("pairing_code")
    if as_json:
        return print_json(answer)
    _print_code(answer, _("ADDRESS"))


def _print_code(answer: Json, address: str) -> None:
    say(_("Pairing code: %(code)s  (good for %(time)s, for one gateway)",
                 code=answer["code"], time=words.duration(answer["expires_in_s"])))
    say(_("On the other gateway: flask cluster join %(address)s --sync ADDRESS/PREFIX@PORT",
                 address=address))


@command
@click.argument("address", type=Typed("ADDRESS[:PORT]", fields.peer))
@click.argument("code", default="-")
@ends
def join(
    address: str, code: str, sync: Json, backup: Json | None, service: Json | None, as_json: bool
) -> None:
    """Join the cluster of the gateway at ADDRESS with its pairing CODE.

    Without CODE it is asked for, or read from the input: the process list shows it to nobody.
    """
    if code == "-":
        if sys.stdin.isatty():
            click.echo(_("Pairing code: "), nl=False, err=True)
        code = sys.stdin.readline().strip()
    ends = {"sync": sync, "backup": backup, "service": service}
    answer = call("join", address=address, code=code, ends={kind: end for kind, end in ends.items() if end})
    if as_json:
        return print_json(answer)
    say(_("This gateway has joined the cluster of %(peer)s.", peer=answer["peer"]))
    for finding in answer["findings"]:
        print_finding(Finding(**finding), err=True)


@command
@click.option("--force", is_flag=True,
              help="Leave even if the other gateway cannot be told. If that one is off, nobody serves any more.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def leave(force: bool, yes: bool, as_json: bool) -> None:
    """Take this gateway out of the cluster. To be rid of a dead one: replace."""
    before = call("status")
    if not yes and not as_json and sys.stdin.isatty() and before["cluster"] is not None:
        for line in words.leave_plan(before):
            say(f"- {line}")
        click.confirm(_("Leave the cluster?"), abort=True)
    answer = call("leave", force=force)
    if as_json:
        return print_json(answer)
    say(words.left(before, answer["peer_informed"]))


@command
@click.option("--yes", is_flag=True, help="Do not ask.")
def replace(yes: bool, as_json: bool) -> None:
    """Forget the other gateway, which is gone for good, and print the pairing code for a new one."""
    before = call("status")
    if not yes and not as_json and sys.stdin.isatty() and before["peer"] is not None:
        for line in words.replace_plan(before):
            say(f"- {line}")
        click.confirm(_("Replace %(name)s?", name=before["peer"]["name"]), abort=True)
    answer = call("replace")
    if as_json:
        return print_json(answer)
    say(_("%(name)s is forgotten. This gateway goes on alone.", name=answer["replaced"]))
    return _print_code(answer, _("ADDRESS"))


@command
def preflight(as_json: bool) -> None:
    """Check whether this gateway is fit for a cluster. Nothing is changed."""
    answer = call("preflight", settings=call("settings")["settings"])
    findings = [Finding(**finding) for finding in answer["findings"]]
    if as_json:
        print_json(answer)
    else:
        for item in answer["checked"]:
            say(f"{'✓' if item['ok'] else '✕'} {item['text']}")
        for finding in findings:
            print_finding(finding)
    if any(finding.blocking for finding in findings):
        sys.exit(1)


# ---- status ----


@command
def status(as_json: bool) -> None:
    """Say what this gateway does, and whether a fail-over would work now."""
    found = call("status")
    if as_json:
        return print_json(found)
    say(f"{words.headline(found)}.")
    for line in filter(None, (words.since(found), " ".join(words.details(found)), words.preference_status(found))):
        say(line)
    say(f"This gateway: {found['node']['name']} ({found['node']['role']})")
    if found["cluster"] is not None:
        _print_cluster(found)
    print_data(data_words.describe(found))
    print_files(files_words.describe(found))
    print_services(services_words.describe(found))
    for alarm in alarms.by_severity(found["alarms"]):
        say(f"{'✕' if alarm['severity'] == 'critical' else '!'} {alarm['text']} {alarm['remedy']}".rstrip())
    if notice := words.notice(found):
        say(notice)
    if (step := alarms.next_step(found)) != "failover":
        say(f"Next step: {words.step(step, found).removesuffix(' …')}")
    return None


def _print_cluster(found: Json) -> None:
    ready = found["readiness"]
    say(" ".join(["Would a failover work now?", "Yes." if ready["ready"] else "No.", *ready["reasons"]]))
    for fault in words.faults(found):
        say(f"✕ {fault}")
    for vip in found["virtual_ips"]:
        say(f"  {vip['address']} on {vip['port']}: {vip['text'] or words.reading(vip['reading'])}")
    for path in found["paths"]:
        details = ", ".join(filter(None, (
            f"last heartbeat {words.milliseconds(path['heard_ms'])} ago",
            f"round trip {words.milliseconds(path['rtt_ms'])}", f"loss {path['loss_percent']:.0f} %", path["why"])))
        say(f"  {path['name']}: {words.path_state(path['state'])} ({details})")
    if (arbiter := arbiter_words.describe(found)) is not None:
        say(f"{arbiter.sign} {arbiter.name}: {arbiter.text}")


@command
@click.option("--limit", type=int_range(EVENT_LIMIT), default=20, show_default=True)
@click.option("--before", type=int, help="Only events older than this id.")
def events(limit: int, before: int | None, as_json: bool) -> None:
    """List what happened, newest first, with the evidence."""
    found = call("events", limit=limit, before=before)
    if as_json:
        return print_json(found)
    for event in found["events"]:
        sign = {"critical": "✕", "warning": "!"}.get(event["severity"], " ")
        say(f"{event['at'][:19].replace('T', ' ')} {sign} {event['node']}: {event['text']}")
        for line in event["evidence"]:
            say(f"{'':22}- {line}")


@command
def coverage(as_json: bool) -> None:
    """Say what of the database is shared with the other gateway, and why. The agent need not run."""
    found = state().coverage()
    if as_json:
        return print_json(found.as_dict())
    for table in found.tables:
        rows = _(" – rows: %(rows)s", rows=table.rows) if table.rows else ""
        say(f"{words.SHARED[table.kind][0]} {table.name}: {words.shared(table.kind)}{rows} ({_(table.why)})")
        for field in table.fields:
            why = f" ({_(field.why)})" if field.why else ""
            key = _(", key") if field.key else ""
            say(f"    {words.SHARED[field.kind][0]} {field.name}: {words.shared(field.kind)}{key}{why}")
    for warning in found.warnings:
        print_finding(warning)
    say(words.table_count(found.counts))
    if not found.replicable:
        say(_(words.NOT_POSTGRESQL))
    return None


# ---- actions ----


@command
def failover(as_json: bool) -> None:
    """Hand the virtual IPs over to the gateway that stands by."""
    answer = call("failover")
    if as_json:
        return print_json(answer)
    say(_("%(name)s is active now. It took %(time)s.", name=answer["to"],
                 time=words.milliseconds(answer["took_ms"])))


def _operator() -> str:
    if name := os.environ.get("SUDO_USER"):
        return name
    with suppress(KeyError, OSError):  # in a container a user may have no name
        return getpass.getuser()
    return f"uid {os.getuid()}"


@command
@click.option("--by", default=_operator, help="Who decides: recorded.")
@click.option("--yes", is_flag=True, help="Do not ask.")
def take_over(by: str, yes: bool, as_json: bool) -> None:
    """Take over although the other gateway may still serve: only where this one waits for it."""
    before = call("status")
    if not yes and words.may_take_over(before):
        for line in words.take_over_plan(before):
            say(f"- {line}", err=as_json)
        name = before["peer"]["name"]
        if click.prompt(_("Type the other gateway's name to take over all the same"), err=as_json) != name:
            raise RequestRefused(_("That is not %(name)s: nothing was done.", name=name))
    answer = call("take_over", by=by)
    if as_json:
        return print_json(answer)
    say(_("This gateway takes the virtual IPs now. See `flask cluster status`."))
    return None


@command
@click.argument("switch", type=click.Choice(["on", "off"]))
@click.option("--duration-s", type=Time("s", int_range(MAINTENANCE_TIME)), default=MAINTENANCE_TIME.schema["default"],
              show_default=True, help="From {minimum} to {maximum} s.".format_map(MAINTENANCE_TIME.schema))
def maintenance(switch: str, duration_s: int, as_json: bool) -> None:
    """Keep this gateway from taking over while somebody works on it."""
    answer = call("maintenance", on=True, duration_s=duration_s) if switch == "on" else call("maintenance", on=False)
    if as_json:
        return print_json(answer)
    say(_("Maintenance is on for %(time)s.", time=words.duration(answer["left_s"])) if answer["on"]
               else _("Maintenance is off."))


@command
def promise(as_json: bool) -> None:
    """Say how long nobody, or two gateways, may have the address when something breaks."""
    held = call("settings")
    site = text_promise.site_of(call("status"), held["settings"] if held["formed"] else None)
    if as_json:
        return print_json(text_promise.as_dict(site, held["formed"]))
    timing = site.timing
    if not held["formed"]:
        say(_("This gateway is not in a cluster. With the usual settings:"))
    say(_("Heartbeats each %(ms)s ms, a lease of %(s)s s. At the worst:",
          ms=f"{timing.interval_s * 1000:.0f}", s=f"{timing.lease_s:.0f}"))  # fmt: skip
    for entry in text_promise.promises(site):
        sign = "!" if entry.endless else " "
        say(f"{sign} {entry.title}")
        say("    " + _("nobody answers: %(none)s; two have the address: %(two)s", none=entry.none, two=entry.two))
        say(f"    {entry.why}")
    for text in (*text_promise.limits(site), *text_promise.conditions(site)):
        say(f"- {text}")
    return None
