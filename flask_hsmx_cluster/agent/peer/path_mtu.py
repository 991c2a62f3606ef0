"""Finds MTU black holes: paths that carry heartbeats, which are small, and drop large packets without a word.

Each gateway listens on every path and asks the other one to send probes. So each measures one direction, and it
tells the other what it has found. A partner that does not know the request is not judged.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any, NamedTuple

from ...errors import ClusterError, Finding, PeerUnavailable, RequestRefused
from ...network.mtu_probe import LARGEST, OverEthernet, OverUdp, Probe, largest
from ...settings.values import whole
from ..alarms import Alarm
from ..cluster import Cluster
from ..jobs import Periodic
from .exchange import Exchange

JOB = "path MTU"
EVERY_S = 30.0
ASK_S = 4.0
#: Probes may arrive this long after the answer that says that they were sent, s.
LATE_S = 0.2
#: A black hole is believed when this many rounds in a row agree on its size. Random loss does not.
ROUNDS = 3
_TOKEN = 16
_CABLES = frozenset({"sync", "backup"})


class Reading(NamedTuple):
    """One direction of a path: the sender's MTU and the largest probe that arrived, bytes."""

    sent: int
    arrived: int

    @property
    def black_hole(self) -> bool:
        return self.arrived < self.sent


class PathMtu:
    """Measures what each path carries, names black holes, and steers bulk traffic around them.

    A reading stands until the next one: a gateway that is away has mended no switch.

    :param soon: has a job run now.
    """

    def __init__(self, cluster: Cluster, exchange: Exchange, soon: Callable[[str], None]) -> None:
        self._cluster, self._exchange, self._soon = cluster, exchange, soon
        self._measuring = threading.Lock()  # two listeners would take each other's probes
        self._lock = threading.Lock()  # for what follows; never held while the other gateway is asked
        self._peer_name = ""
        self._probes: dict[str, Probe] = {}
        self._living: set[str] = set()
        self._inbound: dict[str, Reading] = {}
        self._outbound: dict[str, Reading] = {}
        exchange.handle("probe_mtu", self._on_probe)

    @property
    def measured(self) -> bool:
        """Whether there is a reading: an absent gateway, or one of an older version, gives none."""
        return bool(self._inbound)

    def periodic_jobs(self) -> Periodic:
        """Return period (s) and work of the job that measures."""
        return {JOB: (EVERY_S, self.measure)}

    def alarms(self) -> list[Alarm]:
        """Return an alarm for each path that drops large packets."""
        with self._lock:
            return [
                (
                    f"mtu_{name}", "warning", f"Large packets are lost over {name}. {' '.join(losses)}",
                    f"Give port {probe.port} the same MTU on both gateways, and let every switch between them pass "
                    "that size. Or lower the MTU on both to what arrives.",
                )
                for name, probe in self._probes.items()
                if (losses := list(self._losses(name)))
            ]  # fmt: skip

    def findings(self) -> list[Finding]:
        """Measure now, and return the alarms as warnings of a preflight."""
        with suppress(ClusterError):
            self.measure()
        return [Finding("mtu_black_hole", text, remedy, blocking=False) for _, _, text, remedy in self.alarms()]

    def _losses(self, name: str) -> Iterator[str]:
        own, peer = self._cluster.config.node_name, self._peer_name
        for sender, receiver, readings in ((own, peer, self._outbound), (peer, own, self._inbound)):
            if (one := readings.get(name)) and one.black_hole:
                yield f"From {sender} to {receiver} packets of {one.arrived} bytes arrive, those of {one.sent} do not."

    # -- measuring --------------------------------------------------------------------------------------------

    def measure(self) -> str:
        """Measure what arrives here; a periodic job. Returns its result in words."""
        with self._measuring:
            if not (probes := self._living_paths()):
                return "no other gateway is heard"
            try:
                found = self._round(probes)
                for _ in range(ROUNDS - 1):
                    new = [name for name, one in found.items() if one.black_hole and one != self._inbound.get(name)]
                    again = self._round({name: probes[name] for name in new}) if new else {}
                    found = {name: one for name, one in found.items() if name not in new or again.get(name) == one}
                if self._note(self._inbound, found):
                    self._round({})  # only to tell
            except PeerUnavailable as error:
                return f"not measured: {error.message}"
            except RequestRefused as error:  # an older version: nothing would ever end an alarm
                self._keep_only({})
                return f"not measured: {error.message}"
        return ", ".join(f"{name}: {one.arrived}" for name, one in found.items()) or "no probe has arrived"

    def _round(self, probes: dict[str, Probe]) -> dict[str, Reading]:
        """Have probes sent once. A path over which none arrives is left out: its heartbeats tell of that."""
        tokens, listeners = {}, {}  # a token for each path: a port hears the frames of its VLANs, too
        with ExitStack() as stack:
            for name, probe in probes.items():
                with suppress(OSError):
                    listeners[name], tokens[name] = stack.enter_context(probe.listener()), os.urandom(_TOKEN)
            told = self._exchange.ask(
                "probe_mtu", ASK_S, tokens={name: one.hex() for name, one in tokens.items()}, found=dict(self._inbound)
            )
            try:
                sent = {name: whole(told["sent"][name], 1, LARGEST) for name in tokens if name in told["sent"]}
                self._note(self._outbound, _readings(told["found"]))
            except (AttributeError, KeyError, TypeError, ValueError):
                raise PeerUnavailable("The other gateway's answer cannot be read.", "Are both up to date?") from None
            deadline = time.monotonic() + LATE_S
            return {
                name: Reading(mtu, arrived)
                for name, mtu in sent.items()
                if (arrived := largest(listeners[name], tokens[name], mtu, probes[name].headers, deadline))
            }

    def _on_probe(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        try:
            tokens = {name: bytes.fromhex(one)[:_TOKEN] for name, one in arguments["tokens"].items()}
            found = _readings(arguments["found"])
        except (AttributeError, KeyError, TypeError, ValueError):
            raise RequestRefused("The request for probes cannot be read.", "Are both gateways up to date?") from None
        sent = {}
        for name, probe in self._living_paths().items():
            if name in tokens:
                with suppress(OSError):
                    sent[name] = probe.send(tokens[name])
        if self._note(self._outbound, found):
            self._soon(JOB)  # most faults, and their repairs, concern both directions
        return {"sent": sent, "found": dict(self._inbound)}

    def _living_paths(self) -> dict[str, Probe]:
        """Look at the heartbeat's paths, and return how to probe those that are not down."""
        seen, udp_port = self._cluster.hot.snapshot(), self._cluster.config.heartbeat_port
        paths = seen["paths"]
        probes: dict[str, Probe] = {
            one["name"]: OverUdp(one["port"], one["local"], one["remote"], udp_port) for one in paths if one["remote"]
        }
        linked = {probe.port for probe in probes.values()}  # one cable, one alarm
        if bare := [one for one in paths if one["port"] not in linked]:
            macs = self._cluster.hot.peer_macs()
            probes |= {one["name"]: OverEthernet(one["port"], mac) for one in bare if (mac := macs.get(one["port"]))}
        self._peer_name = seen["peer"]["name"] if seen["peer"] else ""
        self._living = {one["name"] for one in paths if one["state"] != "down"}
        self._keep_only(probes)
        return {name: probe for name, probe in probes.items() if name in self._living}

    # -- remembering ------------------------------------------------------------------------------------------

    def _keep_only(self, probes: dict[str, Probe]) -> None:
        """Forget the readings of paths that are gone or have other ends."""
        with self._lock:
            for name, probe in self._probes.items():
                if probes.get(name) != probe:
                    self._inbound.pop(name, None)
                    self._outbound.pop(name, None)
                    self._cluster.avoided -= {name}
            self._probes = probes

    def _note(self, readings: dict[str, Reading], found: dict[str, Reading]) -> bool:
        """Take new readings of one direction; return whether they are news."""
        with self._lock:
            news = {name: one for name, one in found.items() if name in self._probes and one != readings.get(name)}
            readings.update(news)
            holes = frozenset(name for name in self._probes if any(self._losses(name)))
            # A black hole is still better than a cable that is cut.
            self._cluster.avoided = holes if (_CABLES & self._living) - holes else frozenset()
            return bool(news)


def _readings(told: Any) -> dict[str, Reading]:
    return {name: Reading(*(whole(size, 1, LARGEST) for size in sizes)) for name, sizes in told.items()}
