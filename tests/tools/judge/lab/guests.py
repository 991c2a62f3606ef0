"""Guests who browse, call, log in and buy, and enter what they got in the record. One thread runs them all."""

import asyncio
import itertools
import threading
from collections.abc import Awaitable, Callable
from enum import Enum, auto
from functools import partial

from sample_app.lab import Lab

from ..harms import Service
from ..headlines import Served
from ..record import Record, Span, Write, WriteKind
from .devices import PATIENCE_S, Device, exchange, request, resolve
from .hotel import DEAD_HOST, Hotel
from .ledger import STOCK
from .servers import ECHO_PORT

#: A guest tries this often, whether or not its earlier attempts have ended. That is the precision of an outage.
INTERVAL_S = 0.4
#: Several full packets, so that a wrong MTU shows.
PAGE_BYTES = 20_000
#: The guests in the lobby and in the rooms. Each further network has one.
CROWD = 3
#: Under the sample's portal, a new guest arrives this long after the last one got online.
ARRIVAL_S = 3.0
#: A forger gets answers for a part of each period, and then calls a dead host, s.
FORGED_ADDRESSES = 4
FORGER_PERIOD_S = 30.0
FORGER_ANSWERED_S = 8.0
#: This many buyers with slow payments make the portal answer after 6 s. They have more patience.
SLOW_BUYERS = 48
SLOW_PATIENCE_S = 12.0
#: A timer that is this late shows that this machine stood still, s.
STALL_S = 0.5
_KINDS: dict[str, WriteKind] = {
    "sale": "sale",
    "voucher": "sale",
    "ticket": "sale",
    "metering": "bulk",
    "uploads": "file",
}


class Habit(Enum):
    """How the guests use the internet."""

    BY_ADDRESS = auto()
    NAMES_AT_GATEWAY = auto()  #: they connect only after the gateway's resolver has answered
    NAMES_OUTSIDE = auto()  #: the same, with the provider's resolver
    UDP_ONLY = auto()  #: on devices that have never used TCP
    ASLEEP = auto()  #: and nobody buys


class Wish:
    """Something that a guest wants all the time. The time between two fulfilments, less one interval, is an outage."""

    def __init__(self, record: Record, service: Service, now: Callable[[], float]) -> None:
        self.service = service
        self.was_fulfilled = False  #: since the guest began to feel it
        self._outages = record.outages[service]
        self._now = now
        self._fulfilled_at: float | None = None

    @property
    def is_felt(self) -> bool:
        return self._fulfilled_at is not None

    def feel(self, wanted: bool) -> None:
        if not wanted:
            self.fulfil()
            self._fulfilled_at = None
            self.was_fulfilled = False
        elif self._fulfilled_at is None:
            self._fulfilled_at = self._now()

    def fulfil(self) -> None:
        if self._fulfilled_at is not None:
            self.was_fulfilled = True
            if self.waited_s() > 1.5 * INTERVAL_S:
                self._outages.append(Span(self._fulfilled_at + INTERVAL_S, self._now()))
            self._fulfilled_at = self._now()

    def waited_s(self) -> float:
        return 0.0 if self._fulfilled_at is None else self._now() - self._fulfilled_at


class Guests:
    """All guests of a hotel, from :meth:`start` to :meth:`close`."""

    def __init__(self, hotel: Hotel, record: Record, now: Callable[[], float]) -> None:
        self.selling = True
        self.habit = Habit.BY_ADDRESS
        self.televisions_on = False  #: in a network of their own, they call a dead server
        self.forging = False  #: the rooms' guests sleep, but for one who fakes bad news
        self.crowded = False  #: the slow buyers are there
        #: Held while an administrator moves the files, so that the move itself loses no upload.
        self.uploads_paused = threading.Lock()
        self._lab = hotel.lab
        self._layout = hotel.layout
        self._record = record
        self._now = now
        self._numbers = itertools.count(1)
        self._names = itertools.count(1)
        self._tickets = iter(range(1, STOCK + 1))
        self._tables = itertools.count(1000)
        self._wishes: list[Wish] = []
        self._logging_in: set[Device] = set()
        self._hosts = itertools.count(101)
        self._loop: asyncio.AbstractEventLoop
        self._closing = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        # The client acts as many devices, each with its own MAC.
        self._lab.client.sysctl({"net/ipv4/conf/all/arp_ignore": 1, "net/ipv4/conf/all/arp_announce": 2})
        self._lab.client.sysctl({f"net/ipv4/conf/{scope}/rp_filter": 0 for scope in ("all", "default")})
        self._thread.start()

    def close(self) -> None:
        self._closing = True
        self._thread.join()

    def add_visitor(self, port: str) -> Device:
        """Return a new device. What it gets is not judged."""
        return self._add_device(port, next(self._hosts))

    def repeat(self, attempt: Callable[[], Awaitable[object]], interval_s: float) -> Callable[[], object]:
        """Begin an attempt at each interval, and return what ends that."""

        async def keep_trying() -> None:
            async with asyncio.TaskGroup() as attempts:
                while not self._closing:
                    attempts.create_task(attempt())
                    await asyncio.sleep(interval_s)

        return asyncio.run_coroutine_threadsafe(keep_trying(), self._loop).cancel

    def are_served(self) -> bool:
        return bool(self._wishes) and all(wish.waited_s() < PATIENCE_S / 2 for wish in self._wishes)

    def find_served(self) -> Served:
        """Return which guests get what they try. A single lost attempt does not count."""
        trying = [wish for wish in self._wishes if wish.service == "browse" and wish.is_felt]
        if not trying:
            return None
        denied = self._list_denied()
        if all(wish in denied for wish in trying):
            return "none"
        return "some" if denied else "all"

    def count_formerly_served(self) -> int:
        """Count the guests who were served since they woke, and get nothing now."""
        return sum(wish.service == "browse" and wish.was_fulfilled for wish in self._list_denied())

    def _list_denied(self) -> list[Wish]:
        return [wish for wish in self._wishes if wish.waited_s() >= PATIENCE_S]

    def _run(self) -> None:
        with self._lab.client.entered():
            asyncio.run(self._live())

    async def _live(self) -> None:
        self._loop = asyncio.get_running_loop()
        routines: list[Callable[[], Awaitable[None]]] = []
        wishes = []
        ports = list(self._layout.routers)
        for port in ports[:2] if self._layout.has("idle_port") else ports:
            for number in range(CROWD if port in ("lan0", "lan1") else 1):
                wishes.append(Wish(self._record, "browse", self._now))
                routines.append(partial(self._browse, self._add_device(port, 60 + number), wishes[-1]))
        for host in range(80, 80 + CROWD) if self._layout.has("table") else ():
            wishes.append(Wish(self._record, "browse", self._now))
            routines.append(partial(self._call, self._add_device("lan1", host), wishes[-1]))
            routines.append(partial(self._call_dead_server, self._add_device(ports[-1], host)))
        wishes.append(Wish(self._record, "buy", self._now))
        buyer = self._add_device("lan0", 65)
        routines.append(partial(self._buy, buyer, wishes[-1]))
        routines += [partial(self._forge, self._add_device("lan1", 65 + number)) for number in range(FORGED_ADDRESSES)]
        if not self._layout.has("none"):  # a phone whose owner never logs in
            routines.append(partial(self._try_without_login, self._add_device("lan0", 70)))
        async with asyncio.TaskGroup() as attempts:
            for _ in range(SLOW_BUYERS if self._layout.has("crowd") else 0):
                attempts.create_task(self._buy_slowly(buyer, wishes[-1]))
            if self._layout.has("sample"):
                wishes.append(Wish(self._record, "buy", self._now))
                attempts.create_task(self._arrive(self._add_device("lan0", 71), wishes[-1]))
            self._wishes = wishes
            due = self._now()
            for routine in itertools.takewhile(lambda _: not self._closing, itertools.cycle(routines)):
                attempts.create_task(routine())
                due += INTERVAL_S / len(routines)
                await asyncio.sleep(due - self._now())
                if self._now() - due > STALL_S:
                    self._record.stalls.append(Span(due, self._now()))
                    due = self._now()
            for wish in wishes:
                wish.feel(False)

    def _add_device(self, port: str, host: int) -> Device:
        table = next(self._tables)
        router = self._layout.routers[port]
        device = Device(f"{port}-{host}", f"{router.rpartition('.')[0]}.{host}", router)
        self._lab.client.ip(
            f"link add {device.name} link {port} up type macvlan",
            f"address add {device.address}/32 dev {device.name}",
            f"route add default via {router} dev {device.name} onlink table {table}",
            f"rule add from {device.address} lookup {table}",
        )
        return device

    async def _browse(self, device: Device, wish: Wish) -> None:
        awake = self.habit not in (Habit.UDP_ONLY, Habit.ASLEEP) and not (
            self.forging and device.name.startswith("lan1-")
        )
        wish.feel(awake)
        if awake and await self._find_address(device) and await self._load_page(device):
            wish.fulfil()

    async def _find_address(self, device: Device) -> bool:
        resolver = {Habit.NAMES_AT_GATEWAY: device.router, Habit.NAMES_OUTSIDE: Lab.outside}.get(self.habit)
        return resolver is None or await resolve(device, resolver, next(self._names))

    async def _call(self, device: Device, wish: Wish) -> None:
        wish.feel(self.habit is Habit.UDP_ONLY)
        if wish.is_felt and await exchange(device, Lab.outside, ECHO_PORT, b"hello"):
            wish.fulfil()

    async def _call_dead_server(self, device: Device) -> None:
        if self.televisions_on:
            await request(device, DEAD_HOST, "/")

    async def _load_page(self, device: Device) -> bool:
        """Return whether a page from outside arrives. A guest who meets the portal instead logs in."""
        status, page = await request(device, Lab.outside, f"/{PAGE_BYTES}")
        if status == 302 and self.selling and device not in self._logging_in:
            self._logging_in.add(device)
            code = "-".join(f"{part:04}" for part in (0, *divmod(next(self._numbers), 10_000)))
            if await self._write(device, f"voucher/{code}"):
                await request(device, device.router, "/welcome", f"code={code}")
            self._logging_in.discard(device)
        return len(page) == PAGE_BYTES

    async def _arrive(self, device: Device, wish: Wish) -> None:
        """Be one new guest after the other. Its outage lasts until it has bought, logged in and got a page."""
        while not self._closing:
            wish.feel(self.selling)
            attempt = asyncio.ensure_future(self._load_page(device))
            await asyncio.wait([attempt], timeout=INTERVAL_S)
            if attempt.done() and attempt.result():
                wish.feel(False)
                await asyncio.sleep(ARRIVAL_S)
                mac = b"\2\xaa" + next(self._numbers).to_bytes(4)
                await asyncio.to_thread(self._lab.client.ip, f"link set {device.name} address {mac.hex(':')}")
            await asyncio.sleep(INTERVAL_S / 8)

    async def _buy(self, device: Device, wish: Wish) -> None:
        wish.feel(self.selling and self.habit is not Habit.ASLEEP)
        number = next(self._numbers)
        if not wish.is_felt or not await self._write(device, f"sale/{number}"):
            return
        wish.fulfil()
        if number % 3 == 0 and (ticket := next(self._tickets, None)):
            await self._write(device, f"ticket/{ticket}")
        if number % 5 == 0:
            await self._write(device, f"metering/{number}")
        if number % 7 == 0 and self.uploads_paused.acquire(blocking=False):
            try:
                await self._write(device, f"uploads/{number}.html")
            finally:
                self.uploads_paused.release()

    async def _buy_slowly(self, device: Device, wish: Wish) -> None:
        while not self._closing:
            if self.crowded and await self._write(device, f"sale/{next(self._numbers)}", slowly=True):
                wish.fulfil()
            else:
                await asyncio.sleep(INTERVAL_S)

    async def _write(self, device: Device, name: str, slowly: bool = False) -> bool:
        path = f"/shop/{name}?slowly" if slowly else f"/shop/{name}"
        patience_s = SLOW_PATIENCE_S if self.crowded else PATIENCE_S
        status, receipt = await request(device, device.router, path, "", patience_s=patience_s)
        if status != 200 or not receipt:  # a gateway may die between an answer's head and its body
            return False
        gateway, *numbers = receipt.decode().split()
        self._record.writes.append(Write(name, gateway, self._now(), _KINDS[name.partition("/")[0]], tuple(numbers)))
        return True

    async def _try_without_login(self, device: Device) -> None:
        await request(device, Lab.outside, "/", port=443)

    async def _forge(self, device: Device) -> None:
        if self.forging:
            await request(device, Lab.outside if self._now() % FORGER_PERIOD_S < FORGER_ANSWERED_S else DEAD_HOST, "/")
