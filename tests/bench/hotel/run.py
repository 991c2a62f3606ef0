"""One fault, and what the guests see of it.

Only the fault and the guests run between the fault and the end of the watch. Counting, and clearing a dead gateway
away, come afterwards: both gateways share the processors and the kernel's locks.
"""

import contextlib
import errno
import math
import os
import select
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from sample_app.lab import AddressWatch, Call, Conversation, Gateway, Lab, LabError, Pinger
from sample_app.lab.guest import Guest, sell_voucher, until
from sample_app.lab.measure import longest_gap_ms
from sample_app.lab.netlink import AddressEvent, AddressSocket

from . import logins
from .cases import CARRIER_DELAY_S, SILENCE_S, SILENT_CASES
from .commits import read_commit_times
from .contenders import Firmware, Hotel
from .desk import SOLD, Desk
from .processors import ProcessorUse
from .steps import Step, read_steps

#: The packets a second, in each direction, of a telephone call and of a fast stream.
CALLS = {"call": 50, "fast": 1000}
#: The last parts of the addresses of the two guests who log in during each run.
_NUMBERS = [*range(61, 100), *range(101, 200)]
RUNS_PER_HOTEL = len(_NUMBERS) // 2
#: The watch goes on for this long after the takeover, s. That covers the drain, the first accounting report, and the
#: renewal of the former gateway's connections.
_AFTERMATH_S = 4.0
_AFTERMATH_PER_CONNECTION_S = 50e-6
#: A pause belongs to the failover if it begins at most this long after the new gateway got the address, s.
_ANNOUNCING_S = 0.1
#: The guests are online for this long before a port falls silent, so that the gateways of a new hotel know them, s.
_LEAD_IN_S = 5
_LOGIN_TIMEOUT_S = 60
_REQUEST_TIMEOUT_S = 30
_SLOW_S = 2
#: A packet that was sent this long before the fault may be lost by it, s.
_UNDER_WAY_S = 0.05
#: A run begins when both gateways together use less than this share of a core, or after this many seconds.
_CALM_SHARE = 0.4
_CALM_TIMEOUT_S = 10
#: A tuned keepalived fails over while many connections are opened. Its hotel is filled again, this often at most.
_KEEPALIVED_ATTEMPTS = 6
FALSE_FAILOVER = "a false failover before the fault"


@dataclass
class Run:
    """What one fault gave.

    :param figures: times in ms, counts, and the processors' use in percent.
    :param steps: ms since the fault, who, and what.
    """

    figures: dict[str, float] = field(default_factory=dict)
    steps: list[tuple[float, str, str]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


class _Reception:
    """Sells vouchers all the time. One guest logs in just before the fault, and another one just after it."""

    def __init__(
        self, hotel: Firmware, active: Gateway, case: str, number: int, rate: int, stack: contextlib.ExitStack
    ) -> None:
        self._hotel = hotel
        lab = hotel.lab
        assert hotel.machines.internet is not None
        self._guests: list[Guest] = []
        self._devices: list[logins.Device] = []
        for last in _NUMBERS[2 * number : 2 * number + 2]:
            guest = Guest(lab, hotel.machines.internet, last)
            guest.voucher = sell_voucher(active)
            if not guest.portal():
                raise LabError("a guest without a login reaches the internet")
            self._guests.append(guest)
            self._devices.append(logins.identify(guest.namespace, f"10.0.0.{last}"))
        self._logged_in: list[Guest] = []
        self._prefix = f"run {number} "
        # The database of a gateway without power does not answer.
        self._dsns = (
            [] if case == "poweroff" else [each.postgres_in_place().dsn for each in (active, lab.other(active))]
        )
        self.desk = stack.enter_context(Desk(lab.client.name, lab.virtual_ip, self._prefix, str(rate), *self._dsns))
        self.wait_for_sale(0)

    def log_in(self, which: int) -> float:
        if (at := self.try_to_log_in(which, _LOGIN_TIMEOUT_S)) == math.inf:
            raise LabError(f"the portal accepted no login for {_LOGIN_TIMEOUT_S} s")
        return at

    def try_to_log_in(self, which: int, timeout_s: float) -> float:
        """Return when the guest was logged in; infinity if not in time."""
        guest = self._guests[which]
        at = logins.log_in(guest.namespace, self._hotel.lab.virtual_ip, guest.voucher, timeout_s)
        if at < math.inf:
            self._logged_in.append(guest)
            self._hotel.devices.append(self._devices[which])
        return at

    def wait_for_sale(self, after: float) -> None:
        try:
            until(lambda: any(sale.sent > after for sale in self.desk.list_sales()), "no sale is accepted")
        except LabError as error:
            outcomes = Counter(request.outcome for request in self.desk.list_requests())
            raise LabError(f"{error} {'after' if after else 'before'} the fault; requests: {dict(outcomes)}") from None

    def record_sales(self, run: Run, active: Gateway, at: float, end: float) -> None:
        sales = self.desk.list_sales()
        commits = read_commit_times(active, self._prefix)
        failed = Counter(each.outcome for each in self.desk.list_requests() if each.outcome != SOLD and each.ended > at)
        run.figures["commits"] = longest_gap_ms(list(commits.values()), at, end)
        run.figures["answers"] = longest_gap_ms([sale.ended for sale in sales], at, end)
        run.figures["failed"] = failed.total()
        run.notes += [f"{outcome}: {count} requests" for outcome, count in failed.items()]
        if slow := sum(sale.ended - sale.sent > _SLOW_S for sale in sales):
            run.notes.append(f"{slow} sales took over {_SLOW_S} s")
        if self._dsns:
            run.figures["alone"] = sum(sale.is_alone for sale in sales)
        run.figures["sales_lost"] = sum(sale.name not in commits for sale in sales)

    def count_losses(self, active: Gateway) -> dict[str, float]:
        missing, unlimited = logins.count_missing(active, self._hotel.devices)
        sent_back = sum(bool(guest.portal()) for guest in self._logged_in)
        return {"logins_lost": max(missing, sent_back), "limits_lost": unlimited}


def measure(hotel: Hotel, active: Gateway, case: str, number: int, rate: int, run: Run) -> None:
    """Cause one fault in a prepared hotel. It stays.

    :param number: below :data:`RUNS_PER_HOTEL`, and another one for each run in this hotel.
    :param rate: sales a second.
    """
    lab = hotel.lab
    passive = lab.other(active)
    serving = active if case == "spare" else passive  # the only gateway that can serve after the fault
    is_silent = case in SILENT_CASES
    calls = {name: Call(lab.client, lab.router, lab.outside, per_second) for name, per_second in CALLS.items()}
    addresses = AddressWatch(active.namespace, passive.namespace)
    ping = Pinger(lab.client, lab.outside)
    with contextlib.ExitStack() as stack:
        with ThreadPoolExecutor() as starting:
            list(starting.map(stack.enter_context, (*calls.values(), addresses, ping)))
        ping.wait_for_reply(0)
        with contextlib.suppress(PermissionError):  # a guest has a processor of its own, and waits for no gateway's
            os.sched_setscheduler(ping.pid, os.SCHED_FIFO, os.sched_param(1))
        stream = stack.enter_context(Conversation(lab))
        if not all(call.survived(0, timeout_s=15) for call in calls.values()):
            raise LabError("a call does not get through")
        reception = _Reception(hotel, active, case, number, rate, stack) if isinstance(hotel, Firmware) else None
        if reception:
            reception.log_in(0)
        else:
            time.sleep(0.3)  # conntrackd sends the stream's entry meanwhile
        if is_silent:
            time.sleep(_LEAD_IN_S)
        if _find_claim(addresses, passive, 0):
            raise LabError(FALSE_FAILOVER)
        processors = ProcessorUse()
        at = _cause(hotel, case, active, stack)
        began = time.monotonic()
        if is_silent:
            logged_in = reception.try_to_log_in(1, SILENCE_S) if reception else None
            time.sleep(max(0, at + SILENCE_S - time.monotonic()))
        else:
            logged_in = reception.log_in(1) if reception else None
            until(lambda: _find_claim(addresses, passive, at), "the other gateway does not take over")
            claimed = _find_claim(addresses, passive, at)
            ping.wait_for_reply(claimed)
            stream.survived(claimed + 0.01, timeout_s=15)
            if reception:
                reception.wait_for_sale(claimed)
            aftermath_s = _AFTERMATH_S + _AFTERMATH_PER_CONNECTION_S * hotel.crowd.connections
            time.sleep(max(0, claimed + aftermath_s - time.monotonic()))
        end = time.monotonic()
        run.figures["cpu"] = processors.read_percent()
        if is_silent:
            run.figures["both_active"] = all(each.holds(lab.virtual_ip) for each in lab.gateways)
            run.figures["offline"] = not _is_answered(ping, end)
        else:
            ping.wait_for_reply(end)
        is_online = not run.figures.get("offline")
        survived = is_online and stream.survived(end, timeout_s=15)

        replies = [reply.answered for reply in ping.replies()]
        resumed = end if is_silent else next(reply for reply in replies if reply > claimed + _ANNOUNCING_S)
        run.figures["ping"] = longest_gap_ms(replies, at, resumed) if is_online else math.inf
        if not is_silent:
            run.figures["later"] = longest_gap_ms(replies, resumed, end)
        run.figures["moves"] = addresses.moves(lab.virtual_ip, at, active.namespace, passive.namespace)
        run.figures["stream"] = stream.stall_ms(at, end - at) if survived else math.inf
        for name, call in calls.items():
            if not call.survived(end, timeout_s=5):
                run.notes.append(f"{name} is cut off")
            if any(early := call.count_lost(0, at - _UNDER_WAY_S)):
                run.notes.append(f"{name} lost {sum(early)} packets before the fault")
            run.figures[f"{name}_out"], run.figures[f"{name}_in"] = call.count_lost(at - _UNDER_WAY_S, end)
        steps = _describe_gap(replies, at, resumed, "ping")
        for gateway, who in zip(
            (active, passive), ("active", "spare") if is_silent else ("former", "new"), strict=True
        ):
            steps += read_steps(gateway, who)
            for held in addresses.held(gateway.namespace, lab.virtual_ip):
                steps += [Step(held.start, who, "has the address"), Step(held.end, who, "has no address")]
        if reception and logged_in:
            if is_online:
                reception.wait_for_sale(end)
            sales = [sale.ended for sale in reception.desk.list_sales()]
            run.figures["login"] = (logged_in - began) * 1000
            reception.record_sales(run, serving, at, end)
            steps += [*_describe_gap(sales, at, end, "sale"), Step(logged_in, "guest", "is logged in")]
        steps = sorted((step for step in steps if at <= step.at <= end), key=lambda step: step.at)
        run.steps = [(round((step.at - at) * 1000, 1), step.who, step.what) for step in steps]
    if not is_online:  # what a repair would bring back is unknown
        return
    if not serving.holds(lab.virtual_ip):
        raise LabError("the role did not stay on the sound gateway:\n" + serving.log("agent")[-3000:])
    with ThreadPoolExecutor(1) as beside:
        connections_lost = beside.submit(hotel.crowd.count_lost, serving)
        run.figures |= reception.count_losses(serving) if reception else {}
    run.figures["connections_lost"] = connections_lost.result() + (not survived)


def prepare(hotel: Hotel, run: Run) -> Gateway:
    """Wait for a full and calm hotel, and return its active gateway. Only keepalived may fail over meanwhile."""
    for _ in range(1 if isinstance(hotel, Firmware) else _KEEPALIVED_ATTEMPTS):
        active = hotel.wait_until_ready()
        try:
            _fill(hotel, active, run)
            if hotel.wait_until_ready() is active:
                return active
        except OSError as error:
            if error.errno != errno.ENETUNREACH:  # a gateway that loses its role also loses its route
                raise
        run.notes.append(FALSE_FAILOVER)
    raise LabError(FALSE_FAILOVER)


def _fill(hotel: Hotel, active: Gateway, run: Run) -> None:
    hotel.crowd.connect(active)
    if lacking := hotel.crowd.wait_until_replicated(hotel.lab.other(active)):
        run.notes.append(f"the passive gateway lacked {lacking} connections before the fault")
    if not wait_for_calm(hotel.lab):
        run.notes.append("the gateways were busy before the fault")


def _cause(hotel: Hotel, case: str, active: Gateway, stack: contextlib.ExitStack) -> float:
    if case == "poweroff":
        return hotel.cut_power(active)
    if case == "cable":
        return hotel.lab.faults.pull(active, "lan")
    if case in SILENT_CASES:
        return hotel.lab.faults.silence(hotel.lab.other(active) if case == "spare" else active, "lan")
    if case == "copper":
        at = hotel.lab.faults.silence(active, "lan")
        carrier = threading.Timer(at + CARRIER_DELAY_S - time.monotonic(), hotel.lab.faults.pull, (active, "lan"))
        carrier.start()
        stack.callback(carrier.join)
        return at
    # A request returns only after the drain. The second guest logs in as soon as the address has moved.
    events = stack.enter_context(contextlib.closing(AddressSocket(hotel.lab.other(active).namespace)))
    at = time.monotonic()
    request = stack.enter_context(ThreadPoolExecutor(1)).submit(hotel.request, active)
    while AddressEvent(True, Lab.virtual_ip) not in events.read() and time.monotonic() < at + _REQUEST_TIMEOUT_S:
        if request.done():
            request.result()
        select.select([events], [], [], 0.1)
    return at


def undo(hotel: Hotel, case: str, gateway: Gateway, run: Run) -> None:
    if case == "poweroff":
        hotel.lab.faults.power_off(gateway)
        began = time.monotonic()
        hotel.power_on(gateway)
        if isinstance(hotel, Firmware) and hotel.is_this_tree:  # a former release keeps its queues over a boot
            hotel.wait_for_rules(gateway)
            run.figures["boot"] = (time.monotonic() - began) * 1000
    elif case in ("cable", "copper"):
        hotel.lab.faults.mend(gateway, "lan")
        hotel.lab.faults.plug(gateway, "lan")


def _is_answered(ping: Pinger, after: float) -> bool:
    try:
        ping.wait_for_reply(after, timeout_s=_SLOW_S)
    except LabError:
        return False
    return True


def _find_claim(addresses: AddressWatch, gateway: Gateway, after: float) -> float:
    """Return when a gateway got the virtual IP; 0 if it has not."""
    return next((held.start for held in addresses.held(gateway.namespace, Lab.virtual_ip) if held.start > after), 0)


def _describe_gap(times: list[float], at: float, end: float, what: str) -> list[Step]:
    gaps = [(before, after) for before, after in pairwise([*times, math.inf]) if after > at and before < end]
    before, after = max(gaps, key=lambda gap: gap[1] - gap[0])
    return [
        Step(max(at, before), "guest", f"last {what} before the gap"),
        Step(min(after, end), "guest", f"next {what}" if after < math.inf else f"still no {what}"),
    ]


def wait_for_calm(lab: Lab) -> bool:
    deadline = time.monotonic() + _CALM_TIMEOUT_S
    while time.monotonic() < deadline:
        pids = [pid for gateway in lab.gateways for pid in gateway.namespace.pids()]
        before = _sum_processor_s(pids)
        time.sleep(0.25)
        if _sum_processor_s(pids) - before < 0.25 * _CALM_SHARE:
            return True
    return False


def _sum_processor_s(pids: list[int]) -> float:
    ticks = 0
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended, and its parent has its time
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")
