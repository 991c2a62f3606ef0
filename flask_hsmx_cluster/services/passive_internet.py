"""Internet access for the passive gateway through the active one: for updates, licence and clock.

If the WAN address is shared, the passive gateway has none. It gets a default route of lowest priority over the sync
link. The active gateway masquerades only the peer's link address. No guest's packet crosses the link.
"""

import logging
import socket
import threading
import time
from collections.abc import Mapping
from pathlib import Path

from ..core.linux import nftables
from ..core.linux.nftables import run
from ..core.values import read
from ..errors import ClusterError, cause_of
from .interface import Participant, Stage
from .worker_api import PASSIVE_INTERNET, DirectLink, PassiveInternetReport, PassiveInternetSetup

log = logging.getLogger(__name__)

TABLE = "hsmx_passive_internet"
#: The route's metric is so high that any other default route wins.
#: The protocol number identifies the route, as in ``ip route show proto 73``.
METRIC = "20000"
PROTOCOL = "73"
#: Seconds between two repairs of the route and rules, between two probes, and before the retry of a failed probe.
_RECONCILE_INTERVAL_S = 10.0
_PROBE_INTERVAL_S = 60.0
_PROBE_RETRY_INTERVAL_S = 10.0
#: Timeout of the probe, in seconds.
_PROBE_TIMEOUT_S = 5.0


def render_nft_rules(link: DirectLink, active: bool) -> str:
    """Return the nftables chains for the active or the passive role."""
    header = nftables.get_family(link.own)
    port = link.port
    peer = link.peer
    if not active:
        return f"""\
    chain no_guests {{
        type filter hook forward priority filter; policy accept;
        oifname "{port}" drop
        iifname "{port}" drop
    }}"""
    return f"""\
    chain no_guests {{
        type filter hook forward priority filter; policy accept;
        iifname "{port}" oifname != "{port}" {header} saddr {peer} accept
        oifname "{port}" iifname != "{port}" {header} daddr {peer} ct state established,related accept
        oifname "{port}" drop
        iifname "{port}" drop
    }}
    chain translated {{
        type nat hook postrouting priority srcnat; policy accept;
        oifname != "{port}" {header} saddr {peer} masquerade
    }}"""


class PassiveInternet(Participant):
    """Gives the passive gateway internet access through the active one, by setting a route and packet rules.

    A configuration that has only the ``marker`` path removes leftover routes and rules.
    """

    name = PASSIVE_INTERNET.name
    order = 30

    def __init__(self) -> None:
        self._link: DirectLink | None = None
        self._target = ("", 0)
        self._active: bool | None = None
        self._lock = threading.Lock()  # The lock is needed because stop_now() is called from another thread.
        self._stopped = False
        self._probe_thread: threading.Thread | None = None
        self._next_reconcile_s = self._next_probe_s = 0.0
        self._probe_result: PassiveInternetReport = {}

    def configure(self, data: Mapping[str, object]) -> None:
        setup = read(PassiveInternetSetup, data)
        if self._link is not None and setup.link != self._link:
            self._remove_route_and_rules(self._link.own.version)
        host, _, port = setup.target.rpartition(":")
        self._target = (host.strip("[]"), int(port or 0))
        self._link = setup.link
        self._probe_result = {}
        self._next_reconcile_s = self._next_probe_s = 0.0
        if setup.link is not None:
            Path(setup.marker).touch()
        elif setup.marker:
            for version in (4, 6):
                self._remove_route_and_rules(version)
            Path(setup.marker).unlink(missing_ok=True)

    def is_awaited(self, stage: Stage) -> bool:
        return self._link is not None and super().is_awaited(stage)

    def before_active(self) -> None:
        """Stop routing through the peer."""
        with self._lock:
            self._stopped = False
            self._active = True
        if self._link is not None:
            self._remove_route_and_rules(self._link.own.version)

    def after_active(self) -> None:
        self._apply_route_and_rules()

    def after_passive(self) -> None:
        with self._lock:
            self._stopped = False
            self._active = False
        self._next_probe_s = 0.0
        self._apply_route_and_rules()

    def stop_now(self) -> None:
        with self._lock:
            self._stopped = True
            if (link := self._link) is not None:
                self._remove_route_and_rules(link.own.version)

    def tick(self, now_s: float) -> None:
        if self._link is None or self._active is None:
            return
        if now_s >= self._next_reconcile_s:
            self._next_reconcile_s = now_s + _RECONCILE_INTERVAL_S
            self._apply_route_and_rules()
        if (
            not self._active
            and now_s >= self._next_probe_s
            and (self._probe_thread is None or not self._probe_thread.is_alive())
        ):
            self._next_probe_s = now_s + (
                _PROBE_RETRY_INTERVAL_S if self._probe_result.get("state") == "unreachable" else _PROBE_INTERVAL_S
            )
            # The probe has its own thread: name resolution and connecting must not delay a role change.
            self._probe_thread = threading.Thread(
                target=self._probe_target, args=(self._link, self._target), name="outside", daemon=True
            )
            self._probe_thread.start()

    def status(self) -> PassiveInternetReport:
        if self._link is None:
            return {"state": "off"}
        host, port = self._target
        if self._active is not False:
            return {"state": "lending", "host": host, "port": port}
        return {"state": "unknown", "host": host, "port": port, **self._probe_result}

    # -- route and packet rules -----------------------------------------------------------------------------------

    def _apply_route_and_rules(self) -> None:
        """Set the route and rules for the role. Idempotent."""
        with self._lock:
            if self._link is None or self._stopped or self._active is None:
                return
            link = self._link
            nftables.replace_table(TABLE, render_nft_rules(link, self._active))
            if not self._active:
                run(
                    "ip",
                    f"-{link.own.version}",
                    "route",
                    "replace",
                    "default",
                    "via",
                    str(link.peer),
                    "dev",
                    link.port,
                    "src",
                    str(link.own),
                    "metric",
                    METRIC,
                    "proto",
                    PROTOCOL,
                )

    def _remove_route_and_rules(self, version: int) -> None:
        """Remove the rules and the route, even if one removal fails."""
        try:
            nftables.replace_table(TABLE, "")
        finally:
            run("ip", f"-{version}", "route", "flush", "proto", PROTOCOL)

    # -- the outside ------------------------------------------------------------------------------------------------

    def _probe_target(self, link: DirectLink, target: tuple[str, int]) -> None:
        """Connect to the target, and record the result."""
        began = time.monotonic()
        try:
            with socket.create_connection(target, timeout=_PROBE_TIMEOUT_S) as connection:
                reached = connection.getpeername()[0]
            took_ms = round((time.monotonic() - began) * 1000, 1)
            through_peer = f"dev {link.port} " in run("ip", "route", "get", reached)
            result: PassiveInternetReport = {"state": "reachable", "took_ms": took_ms, "through_peer": through_peer}
        except (ClusterError, OSError) as error:
            result = {"state": "unreachable", "problem": cause_of(error)}
        if result["state"] != self._probe_result.get("state"):
            log.info("The internet is %s (%s port %d)", result["state"], *target)
        self._probe_result = result
