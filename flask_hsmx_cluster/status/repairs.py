"""Step-by-step help with the causes that no page can remove, such as a cable or a dead gateway."""

from typing import NamedTuple

from ..core.health.alarm_kinds import identify
from ..core.health.alarms import WEB_APP
from ..core.health.cause_wording import ACCEPT_ISOLATION, FIND_APP_WAIT, advise_journal, advise_removal, name_port
from ..core.health.status import Status
from ..core.health.verdict import OUTAGES, get_gateway_name, get_guest_path, get_verdict, is_on_both_gateways
from ..core.i18n.sentence import Sentence


class Repair(NamedTuple):
    title: str
    steps: list[str]


def find_repair(status: Status) -> Repair | None:
    """Return the help with the verdict's cause, if a person must remove that at the gateways."""
    verdict = get_verdict(status)
    peer = status["peer"]
    alarm = verdict["alarm"] or ""
    kind, port, _ = identify(alarm)
    name = get_gateway_name(status, alarm)
    has_both = is_on_both_gateways(status, alarm)
    if kind.name == "carrier_*":
        title, steps = _plan_switch(port, status) if has_both else _plan_cable(name, port)
        return Repair(title, steps + advise_removal(port, get_guest_path(status)["ports"]))
    if kind.name == "database":
        return _plan_database(Sentence("both gateways") if has_both else name)
    if kind.name == WEB_APP:
        return _plan_web_app(name, is_down=advise_journal(name) in verdict["remedy"])
    if kind.name in ("disk", "database_disk"):
        return _plan_disk(name)
    if kind.name == "sysctl_*":
        return _plan_kernel_settings(name)
    if verdict["state"] in OUTAGES and alarm not in ("", "peer", "stale_wait"):
        return _plan_internet(name) if kind.name in ("uplink_*", "dhcp_lease") else None
    if peer and peer["role"] == "unknown":
        return _plan_gateway(peer["name"])
    if kind.name in ("path_*", "unseen_*", "silence_*") and (parted := _find_parted_guest_port(status, port)):
        return _plan_guest_switch(parted)
    return _plan_internet(name) if kind.name == "silence_*" else None


def _find_parted_guest_port(status: Status, port_or_path: str) -> str | None:
    silent = (path for path in status["paths"] if path["state"] == "down")
    ports = (path["port"] for path in silent if port_or_path in (path["port"], path["name"]))
    return next((port for port in ports if port in get_guest_path(status)["ports"]), None)


def _plan_guest_switch(port: str) -> Repair:
    return Repair(
        Sentence("Check the guest switch"),
        [
            Sentence("Follow the cables from interface %(port)s of both gateways to the device.", port=port),
            Sentence("If a guest's device is offline, restart that switch."),
            Sentence("Give both switch ports the same VLANs. Neither spanning tree nor a firewall may block them."),
            ACCEPT_ISOLATION,
        ],
    )


def _plan_cable(name: str, port: str) -> Repair:
    return Repair(
        Sentence("Reconnect %(port)s of %(name)s", port=port, name=name),
        [
            Sentence("Find the cable on interface %(port)s of %(name)s.", port=port, name=name),
            Sentence("Plug in both ends. If the link lights stay off, replace the cable."),
            Sentence("If they still stay off, try another port of the switch with the same VLANs."),
        ],
    )


def _plan_switch(port: str, status: Status) -> Repair:
    return Repair(
        name_port(port, status.get("guest_path")).power_on,
        [
            Sentence("Follow the cables from interface %(port)s of both gateways to the device.", port=port),
            Sentence("If it has no lights, check its power supply."),
            Sentence("If it is on, plug in both ends of both cables."),
        ],
    )


def _plan_internet(name: str) -> Repair:
    return Repair(
        Sentence("Restore the internet connection"),
        [
            Sentence("Look at the modem's lights. If it has no connection, restart it."),
            Sentence("If that does not help, ask the provider whether the line is down."),
            Sentence("If the line works, check the routes, the firewall and NAT on %(name)s.", name=name),
        ],
    )


def _plan_database(name: str) -> Repair:
    return Repair(
        Sentence("Start PostgreSQL on %(name)s", name=name),
        [
            Sentence("Run `systemctl restart postgresql` on %(name)s.", name=name),
            Sentence("If it does not start, read its log, and check that its disk has room."),
        ],
    )


def _plan_disk(name: str) -> Repair:
    return Repair(
        Sentence("Free disk space on %(name)s", name=name),
        [
            Sentence("Run `df -h` on %(name)s to see which disk is full.", name=name),
            Sentence("Remove old logs or backups from it. Never delete files in PostgreSQL's data directory."),
        ],
    )


def _plan_kernel_settings(name: str) -> Repair:
    return Repair(
        Sentence("Correct the kernel settings of %(name)s", name=name),
        [
            Sentence("Change the named setting on %(name)s with `sysctl -w`.", name=name),
            Sentence("Correct it in `/etc/sysctl.d` too, so that it survives a reboot."),
        ],
    )


def _plan_web_app(name: str, is_down: bool) -> Repair:
    read_journal = Sentence("Read the journal of the app's unit on %(name)s: `journalctl -u UNIT`.", name=name)
    return Repair(
        Sentence("Check the web app on %(name)s", name=name),
        [
            read_journal if is_down else FIND_APP_WAIT,
            Sentence("If the app is stopped or stuck, restart it and its web server on %(name)s.", name=name),
            Sentence("Run `flask cluster check` there. It names what is still wrong."),
        ],
    )


def _plan_gateway(name: str) -> Repair:
    return Repair(
        Sentence("Bring %(name)s back", name=name),
        [
            Sentence("If %(name)s is off, switch it on. It rejoins by itself.", name=name),
            Sentence("If it is on, open its own page, or run `flask cluster check` there."),
            Sentence("If it runs and does not hear this gateway, check the cables and both gateways' firewalls."),
        ],
    )
