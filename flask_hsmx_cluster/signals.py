"""Signals for the host, sent with the Flask app as sender.

An operator's action is signalled after it succeeds, by the process that requested it (a web worker or the
CLI). Automatic changes are recorded as the agent's events; ``flask cluster watch``, or
:meth:`.HSMXCluster.send_events` called by the host, sends a signal for each. An exception in a receiver is only logged.
"""

import inspect
import logging
from collections.abc import Mapping
from contextlib import nullcontext
from typing import Any

from blinker import NamedSignal, Namespace

log = logging.getLogger(__name__)
_signals = Namespace()

#: New settings are in force or on their way to the other gateway. Keyword: ``revision`` (int).
settings_saved = _signals.signal("settings-saved")

#: An operator's failover is done. Keywords: ``to`` (name of the gateway now active), ``took_ms`` (float).
failover_requested = _signals.signal("failover-requested")

#: This gateway has joined a cluster. Keyword: ``peer`` (name of the other gateway).
joined = _signals.signal("joined")

#: This gateway has left its cluster. Keyword: ``peer_informed`` (bool).
left = _signals.signal("left")

#: The dead peer was removed from the cluster. Keyword: ``replaced`` (its name).
replaced = _signals.signal("replaced")

#: A quarantined change was reapplied on the active gateway. Keywords: ``row_id``, ``node`` (id of its gateway).
quarantine_reapplied = _signals.signal("quarantine-reapplied")

#: Quarantined changes were discarded. Keywords: ``discarded`` (how many), ``node`` (id of their gateway).
quarantine_discarded = _signals.signal("quarantine-discarded")

#: A request's write was refused because this gateway is passive. Keyword: ``active`` (URLs of the active one).
write_refused = _signals.signal("write-refused")

# The signals below report the agent's events, with the keywords ``kind``, ``severity``, ``text`` and ``evidence``.
# Further keywords are ``at`` (ISO time), ``node`` (name of the recording gateway) and ``id`` (int).

#: Sent for every event, in addition to the specific signals below.
event_recorded = _signals.signal("event-recorded")

#: This gateway became active.
became_active = _signals.signal("became-active")

#: This gateway became passive.
became_passive = _signals.signal("became-passive")

#: Commits no longer wait for the passive gateway.
data_degraded = _signals.signal("data-degraded")

#: Commits wait for the passive gateway again.
data_synchronous = _signals.signal("data-synchronous")

#: This gateway is active although its data may be older than the peer's.
data_stale = _signals.signal("data-stale")

#: The initial copy of the database has begun.
copy_begun = _signals.signal("copy-begun")

#: The initial copy of the database is complete.
copy_done = _signals.signal("copy-done")

#: This gateway has caught up after an absence; ``evidence`` has the figures.
#: It also comes when a passive agent starts, or an active gateway fetches rows.
rejoined = _signals.signal("rejoined")

#: Writes that never reached the other gateway went to quarantine.
quarantined = _signals.signal("quarantined")

#: A comparison found the same data on both gateways.
verified = _signals.signal("verified")

#: A comparison found a difference between the gateways' data.
verify_differs = _signals.signal("verify-differs")

#: This gateway's own IP addresses have changed. ``evidence`` lists them by port.
own_addresses_changed = _signals.signal("own-addresses-changed")

#: The specific signal for each kind of event.
BY_KIND = {
    "active": became_active,
    "passive": became_passive,
    "degraded": data_degraded,
    "synchronous": data_synchronous,
    "data_stale": data_stale,
    "own_addresses": own_addresses_changed,
    "copy_begun": copy_begun,
    "copy_done": copy_done,
    "rejoined": rejoined,
    "quarantined": quarantined,
    "verified": verified,
    "verify_differs": verify_differs,
}
#: Only these keys of an event are sent, because a receiver's signature may accept no others.
_EVENT_KEYWORDS = ("kind", "severity", "text", "evidence", "at", "node", "id")


def send_safely(signal: NamedSignal, sender: object, /, **keywords: object) -> None:
    """Send a signal. A receiver that fails stops neither the sender's work nor the other receivers."""
    if signal.is_muted:
        return
    state = getattr(sender, "extensions", {}).get("hsmx_cluster")
    for receiver in signal.receivers_for(sender):
        try:
            if inspect.iscoroutinefunction(receiver):
                raise TypeError("A receiver must not be a coroutine function.")
            with state.receiver_context() if state else nullcontext():
                receiver(sender, **keywords)
        except Exception:
            log.exception("A receiver of the signal %s has failed", signal.name)


def send_event(sender: object, event: Mapping[str, Any]) -> None:
    """Emit the Flask signals that belong to one event of the agent."""
    keywords = {name: event[name] for name in _EVENT_KEYWORDS if name in event}
    send_safely(event_recorded, sender, **keywords)
    if specific_signal := BY_KIND.get(event["kind"]):
        send_safely(specific_signal, sender, **keywords)
