"""A hotel guest's device: it meets the portal, logs in with a voucher, and surfs."""

import contextlib
import http.client
import itertools
import logging
import secrets
import threading
import time
from collections.abc import Callable
from urllib.parse import urlencode, urlsplit

from .gateway import Gateway
from .internet import SITE, Internet, Record
from .namespace import TIMEOUT_S, LabError, Namespace, run
from .topology import Lab

log = logging.getLogger(__name__)
#: Size of the page that a surfing guest loads, bytes, and the interval between loads, s.
PAGE_BYTES = 2000
PAGE_INTERVAL_S = 0.05
#: The portal lets one second's worth of a guest's 10 Mbit/s pass at once.
_BURST_BYTES = 1_250_000


def sell_voucher(gateway: Gateway, note: str = "") -> str:
    """Sell a voucher for a day and one device, as the firmware does, and return the code."""
    code = "-".join(secrets.token_hex(2).upper() for _ in range(3))
    with gateway.postgres_in_place().connect(user="hsmx") as connection:
        connection.execute(
            "INSERT INTO voucher (code, hours, devices, note, state, created_at) "
            "VALUES (%s, 24, 1, %s, 'unused', now())",
            (code, note),
        )
    return code


class Guest:
    """A hotel guest's device, simulated in the guests' network. The lab removes it.

    :param number: the last part of its address.
    """

    def __init__(self, lab: Lab, internet: Internet, number: int = 60) -> None:
        self._lab = lab
        self._internet = internet
        self.namespace = Namespace(f"{lab.name}-guest{number}")
        run(["ip", "netns", "add", self.namespace.name])
        lab.switch.ip(f"link add guest{number} up master br-lan type veth peer name lan0 netns {self.namespace.name}")
        self.namespace.ip(
            "link set lan0 up", f"addr add 10.0.0.{number}/24 dev lan0", f"route add default via {lab.virtual_ip}"
        )
        self.voucher = ""
        #: The guest waits this long for an answer, s.
        self.timeout_s = 30.0
        #: When the guest sent the voucher code, monotonic seconds.
        self.login_at = 0.0
        #: How often the guest got the page, the portal instead, or no answer.
        self.pages = self.logins_lost = self.errors = 0
        self._ended = threading.Event()
        self._interval_s = PAGE_INTERVAL_S
        self._thread = threading.Thread(target=self._surf, name="guest", daemon=True)

    def portal(self) -> str:
        """Request an internet page. Return the captive portal's address if that answers instead."""
        return self._request(self._lab.outside, f"/{PAGE_BYTES}")[1]

    def log_in(self, voucher: str) -> None:
        """Follow the redirect, and enter the code.

        :raises LabError: there is no portal, or it refuses.
        """
        until(self.portal, "the guest is not sent to the portal")
        portal = urlsplit(self.portal())
        began = time.monotonic()
        status, _, page = self._request(portal.netloc, portal.path, urlencode({"code": voucher}).encode())
        if status != 303:
            raise LabError(f"the portal answers {status}: {page.decode()[-400:]}")
        self.voucher = voucher
        self.login_at = began

    def gets_login_page(self) -> bool:
        with contextlib.suppress(LabError):
            return self._request(self._lab.virtual_ip, "/welcome")[0] == 200
        return False

    def surf(self, interval_s: float = PAGE_INTERVAL_S) -> None:
        """Load pages until ``close``."""
        self._interval_s = interval_s
        self._thread.start()

    def close(self) -> None:
        self._ended.set()
        if self._thread.is_alive():
            self._thread.join(TIMEOUT_S)

    def mbit(self, size: int = 1_250_000, upload: bool = False) -> float:
        """Measure the speed of transferring this many bytes beyond the limit's burst, Mbit/s."""
        total = _BURST_BYTES + size
        began = time.monotonic()
        status = self._request(self._lab.outside, "/" if upload else f"/{total}", bytes(total) if upload else None)[0]
        if status != 200:
            raise LabError("the guest has to log in again")
        return size * 8 / 1e6 / (time.monotonic() - began)

    def records(self) -> list[Record]:
        """Return the guest's RADIUS accounting records."""
        return [record for record in self._internet.records if record.user == self.voucher]

    def wait_until_served(self) -> None:
        """Wait for the next successful page load and the next accounting record."""
        answers = self.pages + self.logins_lost
        now = time.monotonic()
        until(lambda: self.pages + self.logins_lost > answers + 1, "the guest gets no pages")
        until(
            lambda: any(record.at > now and record.status != "start" for record in self.records()),
            "accounting has stopped",
        )

    def accounted_once(self) -> bool:
        """Return whether RADIUS has exactly one session of one NAS, whose totals only grow, and no faster than time."""
        # RADIUS repeats an unconfirmed Start. A later Start would begin a new session.
        records = self.records()
        updates = list(itertools.dropwhile(lambda record: record.status == "start", records))
        return (
            len({(record.nas, record.session) for record in records}) == 1
            and records[0].status == "start"
            and all(update.status == "interim" and update.seconds <= update.at - self.login_at for update in updates)
            and all(
                update.seconds <= then.seconds and update.received_bytes <= then.received_bytes
                for update, then in itertools.pairwise(updates)
            )
        )

    def _surf(self) -> None:
        while not self._ended.wait(self._interval_s):
            try:
                if self.portal():
                    self.logins_lost += 1
                else:
                    self.pages += 1
            except LabError as error:
                log.warning("%s", error)
                self.errors += 1

    def _request(self, address: str, path: str, form: bytes | None = None) -> tuple[int, str, bytes]:
        host = SITE if address == self._lab.outside else address
        headers = {"Host": host, "Content-Type": "application/x-www-form-urlencoded"}
        try:
            with contextlib.closing(http.client.HTTPConnection(address, timeout=self.timeout_s)) as line:
                with self.namespace.entered():
                    line.connect()
                line.request("POST" if form else "GET", path, form, headers)
                answer = line.getresponse()
                return answer.status, answer.headers.get("Location", ""), answer.read()
        except (OSError, http.client.HTTPException) as error:
            raise LabError(f"the guest gets no answer from {host}: {error}") from None


def until(done: Callable[[], object], problem: str) -> None:
    """Wait until a condition is true."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(LabError):
            if done():
                return
        time.sleep(0.05)
    raise LabError(problem)
