"""A host that uses a gateway. Its ARP entry for the gateway, and the gateway's for it, age as in Linux."""

from collections.abc import Iterable

from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim
from tests.simulation.lan import Device
from tests.simulation.machine import Machine

from .cells import Habit
from .gateways import PREFIXES, VIRTUAL_IPS, SiteWorld

NEVER = float("inf")
#: Linux trusts a confirmed entry for a random time within these limits, s (``base_reachable_time_ms``).
REACHABLE_S = (15.0, 45.0)
#: It then uses the entry for 5 s more (``delay_first_probe_time``), and sends three requests by unicast before it
#: broadcasts. Both times are a little short, so that a client's whole seconds reach them.
FIRST_PROBE_S = 4.95
BROADCAST_S = 7.95


class Client(Device):
    """While it is sending, it acts once a second."""

    def __init__(self, world: SiteWorld, number: int, habit: Habit, port: str = "lan0") -> None:
        super().__init__(bytes((0xAA, 0, 0, 0, 0, number)), f"{PREFIXES[port]}{10 + number}", is_present=False)
        self.world, self.habit, self.port = world, habit, port
        self.is_sending = False
        self._ages = habit not in (Habit.LONG_CACHES, Habit.UNHEARD)
        self.gateway: Machine | None = None  #: the one in its ARP entry
        self.served_at: dict[Machine, float] = {}  #: when each gateway last answered a new connection
        self._trusted_until = -NEVER
        self._doubts_since = NEVER
        self._has_flow_at: Machine | None = None
        self._known_until: dict[Machine, float] = {}  #: when each gateway's kernel asks for this host's MAC again

    def visit(self) -> None:
        """Open a single connection, as an idle host does to a time server."""
        self.is_present = True
        self._request(self.world.machines.values())
        self.served_at[self.gateway] = self.world.now

    def wake(self) -> None:
        self.is_present = self.is_sending = True
        if self.habit is Habit.UNHEARD:
            self._request([self.world.machines["a"]])
        self._act()

    def stop(self, sleep_s: float = 0.0) -> None:
        self.is_sending, self.sleep_s = False, sleep_s

    def leave(self) -> None:
        self.is_present = self.is_sending = False
        self.gateway = None

    def is_served(self) -> bool:
        return bool(self.gateway) and self.gateway.holds_address() and self.world.lan.connects(self.gateway, self)

    def hear_announcement(self, sender: Machine, address: str) -> None:
        if address == VIRTUAL_IPS[self.port] and self.gateway not in (None, sender):
            self.gateway, self._doubts_since = sender, NEVER
            self._trusted_until = -NEVER if self._ages else NEVER

    def _act(self) -> None:
        if not self.is_sending:
            return
        self.world.at(1.0, self._act)
        self._resolve_gateway()
        if not self.is_served():
            return
        is_call = self.habit in (Habit.CALL, Habit.OLD_CALL)
        if not is_call:
            self._trust()  # TCP confirms the entry
        if not is_call or (self.habit is Habit.CALL and self._has_flow_at is not self.gateway):
            self.served_at[self.gateway], self._has_flow_at = self.world.now, self.gateway
        self._answer_kernel(self.gateway)

    def _resolve_gateway(self) -> None:
        now = self.world.now
        if now > self._trusted_until:
            self._doubts_since = min(self._doubts_since, now)
        if now - self._doubts_since >= BROADCAST_S:
            self.gateway = None
        if self.gateway is None or self.habit is Habit.BROADCASTING:
            self._request(self.world.machines.values())
        elif now - self._doubts_since >= FIRST_PROBE_S:
            self._request([self.gateway])

    def _request(self, gateways: Iterable[Machine]) -> None:
        """Send an ARP request for the virtual IP to these gateways."""
        lan = self.world.lan
        for gateway in gateways:
            lan.broadcast(AddressClaim(self.mac, self.address), gateway, self.place)
            if gateway.holds_address() and lan.connects(gateway, self):
                self.gateway = gateway
                self._known_until.setdefault(gateway, -NEVER)
                self._trust()

    def _trust(self) -> None:
        self._doubts_since = NEVER
        self._trusted_until = self._draw_expiry() if self._ages else NEVER

    def _answer_kernel(self, gateway: Machine) -> None:
        """Answer the ARP request with which a gateway's kernel makes or confirms its entry for this host."""
        now, known_until = self.world.now, self._known_until.get(gateway)
        if known_until is not None and known_until < now - FIRST_PROBE_S - 1:  # a stale entry is used before its check
            self._known_until[gateway] = now + FIRST_PROBE_S
        elif known_until is None or known_until <= now:
            self._known_until[gateway] = self._draw_expiry() + FIRST_PROBE_S
            self.world.lan.broadcast(self.build_reply(gateway), gateway, self.place)

    def _draw_expiry(self) -> float:
        return self.world.now + self.world.habits.uniform(*REACHABLE_S)
