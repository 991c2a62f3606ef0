"""Words a verdict's cause as a technician would. A fault of both gateways points to what they share."""

from collections.abc import Collection
from typing import NamedTuple

from ..i18n.sentence import Sentence, join_sentences
from .alarm_kinds import identify
from .alarms import attribute_to_gateway, is_relayed
from .status import AlarmStatus, GuestPathStatus, list_idle_ports

ACCEPT_ISOLATION = Sentence("If the switch now isolates the gateways on purpose, reboot both, one at a time.")
APP_IS_SILENT = Sentence("The active gateway's web app does not answer, so guests can neither log in nor buy.")
FIND_APP_WAIT = Sentence(
    "The web app's workers may all be busy. Look for a database lock, or an outside service that hangs."
)


class PortWords(NamedTuple):
    """The names of a port's cable and of the device behind it, and the advice to switch that on."""

    cable: str
    device: str
    power_on: str


def describe_cause(alarm: AlarmStatus, name: str, has_both: bool, path: GuestPathStatus | None) -> tuple[str, str]:
    """Return the cause that an alarm stands for, and its remedy.

    :param name: the gateway that the alarm is about.
    :param has_both: whether the other gateway has the same alarm.
    :param path: None if the agent is too old to say which ports lead to the guests.
    """
    kind, subject, _ = identify(alarm["key"])
    if kind.name == "database":
        return _describe_database(name, has_both)
    if kind.name == "carrier_*":
        return _describe_carrier(subject, name, has_both, path)
    if kind.name == "stale_wait":
        cause = Sentence("Nobody can log in or buy yet: %(name)s may lack the other gateway's newest data.", name=name)
        return cause, alarm["remedy"]
    said = alarm["text"], alarm["remedy"]
    return attribute_to_gateway(name, *said) if is_relayed(alarm["key"]) else said


def _describe_database(name: str, has_both: bool) -> tuple[str, str]:
    if has_both:
        cause = Sentence("PostgreSQL does not answer on either gateway, so nobody can log in or buy.")
        return cause, Sentence("Start PostgreSQL on both gateways.")
    cause = Sentence("PostgreSQL on %(name)s does not answer, or its shared data cannot be used.", name=name)
    return cause, Sentence("Check PostgreSQL on %(peer)s.", peer=name)


def _describe_carrier(port: str, name: str, has_both: bool, path: GuestPathStatus | None) -> tuple[str, str]:
    cable, device, _ = name_port(port, path)
    removal = advise_removal(port, path["ports"] if path else ())
    if has_both:
        cause = Sentence(
            "%(device)s seems to be off: neither gateway has a carrier on %(port)s.", device=device, port=port
        )
        return cause, join_sentences([Sentence("Check its power, and then both cables."), *removal])
    cause = Sentence("%(cable)s of %(name)s has no carrier (%(port)s).", cable=cable, name=name, port=port)
    return cause, join_sentences([Sentence("Check the cable and the switch port."), *removal])


def advise_journal(name: str) -> str:
    """Return the advice for a web app that refuses connections. It may be restarting in a loop."""
    return Sentence(
        "Start the web app and its web server on %(name)s. If they don't stay up, read the journal of the app's unit "
        "(`journalctl -u UNIT`). `flask cluster check` names other causes.",
        name=name,
    )


def advise_removal(port: str, guest_ports: Collection[str]) -> list[str]:
    """Return how to give up the network of a port without a carrier. An uplink and the only guest port are needed."""
    advice = Sentence(
        "If the network on %(port)s is no longer used, remove its addresses with `flask cluster network remove`. "
        "Remove a virtual IP under Cluster settings.",
        port=port,
    )
    return [advice] if port in guest_ports and len(guest_ports) > 1 else []


def name_port(port: str, path: GuestPathStatus | None) -> PortWords:
    if path is None or port in list_idle_ports(path):
        return PortWords(Sentence("A cable"), Sentence("A switch"), Sentence("Power on the switch"))
    if port in path["ports"]:
        return PortWords(
            Sentence("The guest cable"), Sentence("The guest switch"), Sentence("Power on the guest switch")
        )
    return PortWords(
        Sentence("The WAN cable"), Sentence("The WAN switch or modem"), Sentence("Power on the WAN switch and modem")
    )
