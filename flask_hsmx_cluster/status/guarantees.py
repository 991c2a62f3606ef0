"""Texts about the cluster's guarantees: the worst case of each fault, and the limits."""

import math
from dataclasses import dataclass

from ..arbiter import api as arbiter_api
from ..core.decision.bounds import Bound, Fault, Site, addresses_gone_after_s, bound
from ..core.decision.fault_rules import CARRIER_GRACE_S
from ..core.decision.health import DATABASE_GRACE_S
from ..core.decision.model import NEVER, ArbiterUse
from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import number
from ..core.node.api import GetStatus
from ..core.settings.model import Advanced, build_failover_timing, from_dict
from ..replication import api as replication_api
from ..services import api as services_api
from ..settings.api import GetSettings
from ..settings.client import Send
from .api import GuaranteeJson, GuaranteesJson


@dataclass(frozen=True)
class Guarantee:
    """The worst case of one fault.

    :param fault: the key that identifies the fault.
    :param why: an explanation of what the cluster does during the fault.
    """

    fault: str
    title: str
    why: str
    bound: Bound

    @property
    def none(self) -> str:
        """The longest time in which no gateway serves."""
        return format_worst_case_duration(self.bound.none_s)

    @property
    def two(self) -> str:
        """The longest time in which both gateways answer on the same address."""
        return format_worst_case_duration(self.bound.two_s)

    @property
    def endless(self) -> bool:
        return self.bound.two_s == NEVER

    def as_dict(self) -> GuaranteeJson:
        """Return the guarantee as JSON data. A duration of null means "until the fault ends"."""

        def to_ms(seconds: float) -> int | None:
            return None if seconds == NEVER else math.ceil(round(seconds * 1000, 6))

        return {
            "fault": self.fault,
            "title": self.title,
            "none_ms": to_ms(self.bound.none_s),
            "two_ms": to_ms(self.bound.two_s),
            "why": self.why,
        }


def fetch_site(send: Send) -> tuple[Site, bool]:
    """Return the parameters of the guarantees, and whether they are this cluster's rather than the defaults."""
    status = send(GetStatus())
    current = send(GetSettings())
    advanced = from_dict(current["settings"]).advanced if current["settings"] else Advanced()
    arbiter_use = ArbiterUse.NONE
    if (arbiter := arbiter_api.STATUS.of(status)) is not None:
        arbiter_use = ArbiterUse.REQUIRED if arbiter["required"] else ArbiterUse.ASKED
    site = Site(
        build_failover_timing(advanced),
        data=replication_api.STATUS.of(status) is not None,
        services=services_api.STATUS.of(status) is not None,
        arbiter=arbiter_use,
    )
    return site, current["formed"]


def list_guarantees(site: Site) -> list[Guarantee]:
    """Return all guarantees: frequent faults first, unbounded ones last."""
    return [
        Guarantee(fault.value, title, why, bound(fault, site)) for fault, (title, why) in _describe_faults(site).items()
    ]


def format_worst_case_duration(seconds: float) -> str:
    """Return a bound as people read it, rounded up: ``none``, ``0.2 s``, ``until the fault ends``."""
    if seconds == NEVER:
        return _("until the fault ends")
    if seconds == 0:
        return _("none")
    steps = math.ceil(round(seconds * (100 if seconds < 1 else 10), 6))
    return f"{number(steps / 100, 2) if seconds < 1 else number(steps / 10, 1)} s"


def list_guarantee_assumptions(site: Site) -> list[str]:
    """Return the assumptions under which the guarantees hold."""
    return [
        _("Both gateways are healthy. Neither is in maintenance or has started within the last few seconds."),
        _("Only one fault occurs at a time. Each randomly lost frame adds a few milliseconds."),
        _("The machines are not overloaded. A gateway that gets no processor time reacts later."),
        _("A fault that leaves the carrier up gets a trial of the other gateway. Repeated trials wait."),
        _(
            "A port reports a lost carrier within %(ms)s ms. On gigabit copper, add up to 0.75 s for an "
            "unplugged cable.",
            ms=round(site.carrier_s * 1000),
        ),
        _(
            "Messages take at most %(message)s ms in each direction, and timers fire at most %(late)s ms late.",
            message=round(site.message_s * 1000),
            late=round(site.late_s * 1000),
        ),
        *((_("The arbiter answers both gateways."),) if site.arbiter else ()),
    ]


def describe_guarantee_limitations(site: Site) -> list[str]:
    """Return texts on what no two-node cluster can guarantee, and on what this one does if all links fail."""
    by_arbiter_use = {
        ArbiterUse.NONE: _(
            "In this cluster both gateways then serve (split-brain). One working connection prevents it: a direct "
            "cable or the guest network. When contact is restored, the gateway that served guests stays active and "
            "an alarm is raised. The other gateway's writes go to quarantine for you to review."
        ),
        ArbiterUse.ASKED: _(
            "This cluster has an arbiter. A gateway that loses contact asks the arbiter, which lets only one gateway "
            "serve. If the arbiter does not answer, both serve (split-brain)."
        ),
        ArbiterUse.REQUIRED: _(
            "This cluster requires an arbiter. A gateway that loses contact serves only with the arbiter's "
            "permission. Split-brain cannot occur, but if the arbiter does not answer, neither gateway serves."
        ),
    }
    return [
        _(
            "If every connection between the gateways fails, including the guest network, and both still reach "
            "guests, neither can tell whether the other is dead. This is true of every two-node cluster: only a "
            "third party can decide which gateway may serve."
        ),
        by_arbiter_use[site.arbiter],
    ]


def _describe_faults(site: Site) -> dict[Fault, tuple[str, str]]:
    served_s = number(addresses_gone_after_s(site.timing), 1)
    one_serves = _("The arbiter lets only one gateway serve.")
    return {
        Fault.REQUEST: (
            _("You fail over, start maintenance, or reboot the active gateway cleanly"),
            _("The active gateway releases the virtual IPs, then the passive gateway takes them."),
        ),
        Fault.RESTART: (
            _("The active gateway's agent is restarted, for example for an upgrade"),
            _("The virtual IPs stay in place, and the passive gateway waits for the new agent."),
        ),
        Fault.POWER_OFF: (
            _("The active gateway loses power"),
            _("The passive gateway misses its heartbeats, probes every link at once, and takes over."),
        ),
        Fault.POWER_OFF_DIRECT: (
            _("Power loss, with a direct cable between the gateways"),
            _(
                "The cable loses its carrier, so the passive gateway probes immediately. If its port reports that "
                "late, as on gigabit copper, the time for any power loss applies."
            ),
        ),
        Fault.POWER_BLINK: (
            _("Power loss, and the gateway is back before the failure was detected"),
            _(
                "The restarted gateway has no virtual IPs and is in its start-up delay. The passive "
                "gateway probes the virtual IPs and takes over."
            ),
        ),
        Fault.POWER_OFF_AFTER_STALL: (
            _("Power loss within an hour after the machine stalled briefly"),
            _(
                "A paused virtual machine looks like a dead one, so the passive gateway waits longer. The time allows "
                "for a gateway that is back just as that wait ends."
            ),
        ),
        Fault.RETURN: (
            _("The failed gateway comes back"),
            _(
                "It stays passive. Only a preferred gateway becomes active again, once it has been healthy "
                "for long enough."
            ),
        ),
        Fault.LAN_CABLE: (
            _("The active gateway's cable to the guests is unplugged"),
            _(
                "The cluster fails over as soon as the port reports it. Add %(grace)s s if only other ports have had "
                "guests lately.",
                grace=f"{CARRIER_GRACE_S:g}",
            ),
        ),
        Fault.DEAD_LAN: (
            _("That cable is connected, but the active gateway cannot send (wrong VLAN, broken switch)"),
            _(
                "Both gateways ask devices in that network. If only the passive one gets an answer, it gets a trial "
                "about 1 s later. The time given is for a network in which the answers decide nothing."
            ),
        ),
        Fault.DEAF_LAN: (
            _("The active gateway can send on that cable, but receives nothing"),
            _(
                "The gateways ask devices in the same way. If none answers, more probes must fail before the "
                "failover, because the passive gateway still hears heartbeats over that cable."
            ),
        ),
        Fault.AGENT_DEAD: (
            _("The active gateway's agent crashes or hangs, but the machine keeps running"),
            _(
                "The virtual IPs still answer for up to %(time)s s, until the kernel removes them. "
                "The passive gateway then takes over, a little later if the agent is started again just then. "
                "Active-only services stop earlier, so they are down for longer.",
                time=served_s,
            ),
        ),
        Fault.AGENT_THAWED: (
            _("The agent hangs and resumes just as its lease expires"),
            _(
                "It releases the virtual IPs and waits for heartbeats. Both gateways are then passive, "
                "and they choose the active one as at start-up."
            ),
        ),
        Fault.PAUSE: (
            _("The active gateway's whole machine is paused and resumes later"),
            _("The passive gateway has taken over by then. After the next heartbeat, one of the two becomes passive."),
        ),
        Fault.DATABASE: (
            _("PostgreSQL fails on the active gateway"),
            _(
                "Guests are still served. The failure is detected within 1 s (3 s if PostgreSQL hangs), and "
                "writes fail or wait in the meantime. The cluster fails over after %(away)s s, so a restart "
                "of PostgreSQL causes no failover.",
                away=f"{DATABASE_GRACE_S:g}",
            ),
        ),
        Fault.CABLES: (
            _("The sync link and the backup link fail, in one or both directions"),
            _("Heartbeats still arrive over the guest network. There is no failover."),
        ),
        Fault.PASSIVE: (
            _("Any of these faults occurs on the passive gateway"),
            _(
                "There is no failover, except that a dead switch port may cause one failover and one back if no "
                "device in that network answers. At the default settings, a write normally waits less than a second "
                "for the passive gateway."
            ),
        ),
        Fault.BOOT_TOGETHER: (
            _("Both gateways start at the same time"),
            _("Counted from the start of the later agent. Both wait for their start-up delay, then one takes over."),
        ),
        Fault.BOOT_ALONE: (
            _("One gateway starts while the other gateway is down"),
            _(
                "Counted from the start of its agent. If its data may be outdated, writes wait longer. A gateway "
                "that was passive also waits until it hears a guest."
            ),
        ),
        Fault.TAKE_OVER: (
            _("You force a takeover, but the other gateway is still active"),
            _("The passive gateway takes the virtual IPs immediately. The arbiter then lets only one gateway serve.")
            if site.arbiter
            else _(
                "The passive gateway takes the virtual IPs immediately. Both gateways have them until "
                "contact is restored."
            ),
        ),
        Fault.SILENCED: (
            _("All heartbeats are filtered, but guests reach both gateways"),
            one_serves
            if site.arbiter
            else _(
                "The active gateway still answers ARP, but a guest could forge those replies. So the passive gateway "
                "takes over after two leases, and both gateways serve (split-brain)."
            ),
        ),
        Fault.ISOLATION: (
            _("Every connection between the gateways fails, and both reach guests"),
            one_serves
            if site.arbiter
            else _("Neither gateway can tell whether the other is dead, so both serve (split-brain)."),
        ),
        Fault.HEALED: (
            _("Contact is restored after a split-brain"),
            _("The gateway that served guests stays active, and the other gateway becomes passive."),
        ),
    }


def guarantees_to_json(site: Site, formed: bool) -> GuaranteesJson:
    """Return guarantees, assumptions and limits in JSON form."""
    return {
        "formed": formed,
        "heartbeat_ms": round(site.timing.interval_s * 1000),
        "lease_s": site.timing.lease_s,
        "promises": [guarantee.as_dict() for guarantee in list_guarantees(site)],
        "conditions": list_guarantee_assumptions(site),
        "limits": describe_guarantee_limitations(site),
    }
