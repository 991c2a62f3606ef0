"""People in the gateways' network: one pings the virtual IP, others buy vouchers there. Both go on during a fault."""

import contextlib
import http.client
import itertools
import secrets
import ssl
import time
from concurrent.futures import ThreadPoolExecutor, wait
from threading import Event, Thread
from typing import Self

from pyroute2 import netns

from sample_app.lab.measure import Pinger, Sale, longest_gap_ms
from sample_app.lab.namespace import Namespace
from tests.machines.site import Site
from tests.support.waiting import within

ANSWER_WITHIN_S = 2
LOGIN_WITHIN_S = 30  # passwords are slow to hash
# Back off while sales are unanswered, so that requests don't pile up in a slow web app.
SELL_INTERVAL_S = 0.05
UNANSWERED_SELL_INTERVAL_S = 0.2


class Guests:
    """A context manager: inside, the pings and sales go on. Each sale has a connection of its own, in one login."""

    def __init__(self, site: Site, address: str) -> None:
        self._address = address
        place = Namespace(site.namespace)
        place.sysctl({"net/ipv4/ping_group_range": "0 0"})
        self._pinger = Pinger(place, address, 0.01)
        self._tills = ThreadPoolExecutor(20, initializer=netns.setns, initargs=(site.namespace,))
        self._codes = (f"{secrets.token_hex(4)}-{number}" for number in itertools.count(1))
        self._closed = Event()
        self._clock = Thread(target=self._sell_all_the_time)
        self.sales: list[Sale] = []  # the acknowledged ones

    def __enter__(self) -> Self:
        self._pinger.__enter__()
        self._cookie = self._tills.submit(self._log_in).result()
        self._clock.start()
        self.wait_until_served()
        return self

    def __exit__(self, *error: object) -> None:
        self._closed.set()
        if self._clock.is_alive():
            self._clock.join()
        self._tills.shutdown()
        self._pinger.__exit__(None, None, None)

    def wait_until_served(self) -> None:
        """Wait until a voucher is sold that was asked for after now, and a ping is answered.

        A gateway that has started alone waits a minute for the other one.
        """
        now = time.monotonic()
        assert within(20, lambda: any(sale.sent > now for sale in self.sales[-50:])), "Nobody can buy a voucher."
        self._pinger.wait_for_reply(now)

    def silences(self, since: float) -> tuple[float, float]:
        """The longest time without an answer to a ping, and without a sale, s. Guests must be served again."""
        pings = [reply.answered for reply in self._pinger.replies()]
        sales = sorted(sale.answered for sale in self.sales)
        return longest_gap_ms(pings, since, pings[-1]) / 1000, longest_gap_ms(sales, since, sales[-1]) / 1000

    def _ask(
        self, connection: http.client.HTTPConnection, path: str, form: str, **headers: str
    ) -> http.client.HTTPResponse:
        with contextlib.closing(connection):
            kind = "application/x-www-form-urlencoded"
            connection.request("POST", path, form, {"Content-Type": kind, "Connection": "close", **headers})
            answer = connection.getresponse()
            answer.read()
            return answer

    def _connect_securely(self, timeout_s: float) -> http.client.HTTPConnection:
        self_signed = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self_signed.check_hostname = False
        self_signed.verify_mode = ssl.CERT_NONE
        return http.client.HTTPSConnection(self._address, timeout=timeout_s, context=self_signed)

    def _connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(self._address, timeout=ANSWER_WITHIN_S)

    def _log_in(self) -> str:
        answer = self._ask(self._connect_securely(LOGIN_WITHIN_S), "/login", "name=admin&password=admin")
        assert answer.status == 200, f"The firmware answers {answer.status} to the login."
        return answer.headers["Set-Cookie"].partition(";")[0]

    def _sell_all_the_time(self) -> None:
        while not self._closed.wait(SELL_INTERVAL_S):
            sale = self._tills.submit(self._sell, next(self._codes))
            wait([sale], UNANSWERED_SELL_INTERVAL_S)

    def _sell(self, code: str) -> None:
        sent = time.monotonic()
        with contextlib.suppress(OSError, http.client.HTTPException):
            if self._ask(self._connect(), "/vouchers", f"code={code}", Cookie=self._cookie).status == 201:
                self.sales.append(Sale(code, sent, time.monotonic()))
