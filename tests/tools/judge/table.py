"""The table: each state that a harmless first event leaves meets each ordinary second event, on either gateway."""

import itertools
from dataclasses import replace

from .harms import BOOT_S, STALE_WAIT_S
from .record import FOREVER
from .schedule import ROLES, Episode, Fault, Pace, Site, Step

BRIEFLY_S = 3.0
#: A fault "for good" outlasts every limit, and the wait for an absent gateway. It is then repaired, for the audit.
FOR_GOOD_S = STALE_WAIT_S + 15.0
#: A lasting state ends this long after the event's repair, so that its end does not hide a pair that is stuck.
AFTERWARDS_S = BOOT_S + 20.0
#: The shop sells this long before the first fault, and on the recovered pair.
REST_S = 2.0

#: The faults that lead to each state. The event comes at 0 s.
STATES: dict[str, tuple[Fault, ...]] = {
    "in_step": (),
    "sync_cable_out": (Fault("pull_links", "active", -6.0, FOREVER),),
    "held_by_lock": (Fault("tariffs_locked", "passive", -6.0, FOREVER),),
    "catching_up": (Fault("large_write", "active", -2.0, 12.0),),
    "joined_without_copy": (Fault("join_without_copy", "passive", -8.0, FOREVER),),
    "after_failover": (Fault("failover", "active", -0.6, 0.1),),
    "peer_off": (Fault("power_off", "passive", -6.0, FOREVER),),
    "peer_returning": (Fault("power_off", "passive", -6.0, 8.0),),
    "peer_in_maintenance": (Fault("maintenance", "passive", -3.0, FOREVER),),
    "one_migrated": (Fault("migrated_alone", "active", -6.0, FOREVER),),
    "slow_portal": (Fault("slow_portal", "active", -10.0, FOREVER),),
    "after_provider_outage": (Fault("provider_down", "active", -50.0, 40.0),),
    "unused_port_unplugged": (Fault("pull_unused_port", "passive", -7.0, FOREVER),),
    "after_modem_restart": (Fault("modem_restart", "active", -25.0, 15.0),),
    "after_hung_switch": (Fault("hung_switch", "active", -30.0, 20.0),),
    "names_at_gateway": (Fault("names_at_gateway", "active", -10.0, FOREVER),),
    "names_outside": (Fault("names_outside", "active", -10.0, FOREVER),),
    "udp_only": (Fault("udp_only", "active", -10.0, FOREVER),),
    "dead_server": (Fault("dead_server", "active", -20.0, FOREVER),),
    # The guests wake 5 s after the event.
    "empty_night": (Fault("empty_night", "active", -65.0, 70.0),),
}
#: Each event's kind of fault, and the seconds until its repair. None: as long as the stage can afford.
EVENTS: dict[str, tuple[str, float | None]] = {
    "reboot": ("reboot", None),
    "power_cut": ("power_cut", 10.0),
    "power_off_for_good": ("power_cut", FOR_GOOD_S),
    "lan_out_briefly": ("pull_lan", BRIEFLY_S),
    "lan_out_for_good": ("pull_lan", FOR_GOOD_S),
    "wan_out_briefly": ("pull_wan", BRIEFLY_S),
    "wan_out_for_good": ("pull_wan", FOR_GOOD_S),
    "dead_lan_port": ("cut_lan", 40.0),
    "dead_wan_port": ("cut_wan", 40.0),
    "agent_restart": ("restart_agent", 1.0),
    "database_restart": ("stop_database", BRIEFLY_S),
    "disk_full": ("disk_full", 30.0),
    "failover": ("failover", 1.0),
    "provider_outage": ("provider_down", 40.0),
    "modem_restart": ("modem_restart", 15.0),
    "hung_switch": ("hung_switch", 40.0),
}
#: What a site without a kind of fault plays instead. The cell is then named for that fault.
_SUBSTITUTES = {"cut_wan": "answers_dropped"}


def list_cells(seed: int, site: Site, pace: Pace) -> list[Episode]:
    """Return an episode for each cell that can happen on a site. A cell has the same number on both stages."""
    cells = []
    for number, (state, name, role) in enumerate(itertools.product(STATES, EVENTS, ROLES), 1):
        kind, lasts_s = EVENTS[name]
        if kind not in site.kinds:
            name = kind = _SUBSTITUTES[kind]
        event = Fault(kind, role, 0.0, lasts_s or min(FOR_GOOD_S, pace.longest_s), amount=0.0)
        faults = STATES[state]
        is_off = any((fault.kind, fault.target) == ("power_off", role) for fault in faults)
        if role in site.kinds[kind].roles and not is_off and all(fault.kind in site.kinds for fault in faults):
            cells.append(Episode(seed, number, site, (_build_step(faults, event),), f"{state}/{name}/{role}"))
    return cells


def _build_step(state: tuple[Fault, ...], event: Fault) -> Step:
    """Return a step whose last fault is the event."""
    faults = [replace(fault, lasts_s=min(fault.lasts_s, event.end + AFTERWARDS_S - fault.at)) for fault in state]
    faults.append(event)
    return Step(
        tuple(replace(fault, at=REST_S + fault.at - faults[0].at) for fault in faults), rest_s=REST_S, punctual=True
    )
