"""The titles under which the history lists events. A feature adds its own in its ``titles.py``."""

from .. import declarations
from ..i18n.sentence import Sentence

#: The title of each kind of event.
EVENT_TITLES = {
    "active": Sentence("Became active"),
    "passive": Sentence("Became passive"),
    "announced": Sentence("Virtual IPs announced"),
    "guests_offline": Sentence("Guests were affected"),
    "guests_served": Sentence("Outage ended"),
    "guests_unknown": Sentence("End of the outage not seen"),
    "cut_off": Sentence("Cut off from the guests"),
    "cut_off_ended": Sentence("No longer cut off"),
    "started": Sentence("Agent started"),
    "both_active": Sentence("Both gateways were active (split-brain)"),
    "double": Sentence("Virtual IP used by both gateways"),
    "hold": Sentence("Other gateway unreachable, address still in use"),
    "hold_ended": Sentence("Other gateway reachable again"),
    "wait": Sentence("Waiting to take over"),
    "data_wait_ended": Sentence("Wait for newer data ended"),
    "handover_failed": Sentence("Failover failed"),
    "role_stays": Sentence("No failover"),
    "late": Sentence("Agent ran late"),
    "stall": Sentence("Heartbeats delayed"),
    "peer_lost": Sentence("Other gateway lost"),
    "peer_back": Sentence("Other gateway is back"),
    "peer_stopped": Sentence("Other gateway's agent stopped"),
    "peer_restarts": Sentence("Other gateway's agent restarts"),
    "maintenance": Sentence("Maintenance"),
    "peer_maintenance": Sentence("Maintenance"),
    "conflict": Sentence("Address conflict"),
    "request_refused": Sentence("Request refused"),
    "clone": Sentence("Cloned gateway"),
    "clone_alive": Sentence("Cloned gateway"),
    "foreign_machine": Sentence("Disk from another machine"),
    "disk_adopted": Sentence("Disk moved to this machine"),
    "applied": Sentence("Settings applied"),
    "apply_failed": Sentence("Settings not applied"),
    "restore_failed": Sentence("Settings not restored"),
    "mended": Sentence("Address repaired"),
    "mend_failed": Sentence("Address not repaired"),
    "release_failed": Sentence("Virtual IPs not released"),
    "renew_failed": Sentence("Lease not renewed"),
    "clock_step": Sentence("Clock set"),
    "term_not_on_disk": Sentence("Disk error"),
    "terms_not_reserved": Sentence("Disk error"),
    "terms_used_up": Sentence("Term counter exhausted"),
    "reign_not_remembered": Sentence("Term not saved"),
    "reign_not_forgotten": Sentence("Term not cleared"),
    "restart": Sentence("Agent restart"),
    "restart_refused": Sentence("Agent restart refused"),
    "store_repaired": Sentence("Node store reset"),
    "sysctl_restored": Sentence("Kernel settings restored"),
}


def find_event_title(kind: str) -> Sentence | None:
    declarations.complete()
    return EVENT_TITLES.get(kind)
