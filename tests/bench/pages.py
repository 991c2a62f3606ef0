"""What open pages cost, whether presses are taken, and axe's verdict on every page.

The first three run in Chromium against the lab: the sample firmware with a shared database, on gunicorn with two
synchronous workers. A run of ``traffic_per_hour`` counts every byte of HTTP for three minutes, and ``--long-runs 20``
makes the full hour. ``cpu_50_pages`` is web app and agent together, including the agent's own work.
For ``axe_violations``, AXE_JS names ``axe.min.js`` of the npm package axe-core.
"""

import contextlib
import os
import selectors
import socket
import socketserver
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from sample_app.lab import Gateway, Lab, form, wait_for_roles
from sample_app.lab.guest import until
from sample_app.machines import APP, Machines

from .results import Results

UNITS = {
    "traffic_per_hour": "kB",
    "failover_shown": "s",
    "presses_lost": "count",
    "cpu_no_page": "%",
    "cpu_50_pages": "%",
    "firmware_page_no_page": "ms",
    "firmware_page_50_pages": "ms",
    "axe_pages": "count",
    "axe_violations": "count",
}
STATUS = "/network/cluster/"
#: A page looks more often for so long after it was opened or had news, s.
SETTLE_S = 15


class Relay(socketserver.ThreadingTCPServer):
    """Leads from a port of the loopback to a gateway's web server, and counts the bytes of both directions."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, lab: Lab, address: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.lab = lab
        self.target = (address, 80)
        self.sizes = list[int]()

    def finish_request(self, request: Any, client_address: Any) -> None:
        with (
            contextlib.suppress(OSError),
            selectors.DefaultSelector() as ends,
            self.lab.client.socket(socket.AF_INET, socket.SOCK_STREAM) as gateway,
        ):
            request.recv(1, socket.MSG_PEEK)  # as a web server in front would: an idle connection holds no worker
            gateway.connect(self.target)
            ends.register(request, selectors.EVENT_READ, (request, gateway))
            ends.register(gateway, selectors.EVENT_READ, (gateway, request))
            while True:
                source, sink = ends.select()[0][0].data
                if not (data := source.recv(65536)):
                    return
                self.sizes.append(len(data))
                sink.sendall(data)


@contextlib.contextmanager
def cluster() -> Iterator[tuple[Gateway, Relay, Any]]:
    """Yield the active gateway, the relay to it, and a browser that is signed in there."""
    from ..browser.pictures import signed_in
    from ..support.chromium import chromium

    with Lab(app=APP, postgres=True) as lab, contextlib.closing(Machines(lab)) as machines:
        for gateway in lab.gateways:
            gateway.environment["GUNICORN_CMD_ARGS"] = "--workers 2 --threads 1"
        machines.start()
        form(lab, ipv6=False)
        active = wait_for_roles(lab)
        until(lambda: active.call("status")["readiness"]["ready"], "the cluster is not ready")
        with Relay(lab, active.addresses["lan0"][0].partition("/")[0]) as relay:
            threading.Thread(target=relay.serve_forever, daemon=True).start()
            with chromium("--process-per-site") as browser:
                yield active, relay, signed_in(browser, f"http://127.0.0.1:{relay.server_address[1]}")
            relay.shutdown()


@contextlib.contextmanager
def status_pages(context: Any, count: int = 1) -> Iterator[Any]:
    pages = [context.new_page() for _ in range(count)]
    for page in pages:
        page.goto(STATUS)
    pages[0].wait_for_timeout(SETTLE_S * 1000)
    yield pages[0]
    for page in pages:
        page.close()


def traffic(page: Any, relay: Relay) -> dict[str, float]:
    before = sum(relay.sizes)
    began = time.monotonic()
    page.wait_for_timeout(180_000)
    return {"traffic_per_hour": (sum(relay.sizes) - before) / 1000 * 3600 / (time.monotonic() - began)}


def load(gateway: Gateway, context: Any, case: str) -> dict[str, float]:
    """Return the processor's share over a minute, then the time that the firmware's dashboard takes."""
    before = _processor_s(gateway)
    began = time.monotonic()
    time.sleep(60)
    share = 100 * (_processor_s(gateway) - before) / (time.monotonic() - began)
    took = []
    for _ in range(40):
        began = time.monotonic()
        assert context.request.get("/").ok
        took.append(1000 * (time.monotonic() - began))
        time.sleep(0.1)
    return {f"cpu_{case}": share, f"firmware_page_{case}": median(took)}


def _processor_s(gateway: Gateway) -> float:
    assert gateway.web is not None
    assert gateway.agent is not None
    web = gateway.web.pid
    workers = Path(f"/proc/{web}/task/{web}/children").read_text().split()
    assert len(workers) == 2
    stats = [
        Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in (web, *workers, gateway.agent.pid)
    ]
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


def time_failover_display(gateway: Gateway, page: Any) -> dict[str, float]:
    """Return how long an idle page takes to name the new active gateway."""
    until(lambda: gateway.call("status")["readiness"]["ready"], "the cluster is not ready")
    page.wait_for_timeout(SETTLE_S * 1000)
    name = gateway.call("failover")["to"]
    began = time.monotonic()
    page.wait_for_function("text => document.querySelector('.hsmx h1').innerText == text", arg=f"{name} is active")
    return {"failover_shown": time.monotonic() - began}


def measure_button_presses(gateway: Gateway, page: Any) -> dict[str, float]:
    """Press the button with the countdown of a maintenance 100 times, for as long as a person does."""
    gateway.call("maintenance", on=True, duration_s=600)
    button = page.locator("a[data-dialog=hsmx-end_maintenance]")
    lost = 0
    for _ in range(100):
        button.click(delay=150)
        lost += not page.locator("dialog[open]").count()
        page.keyboard.press("Escape")
    gateway.call("maintenance", on=False)
    return {"presses_lost": lost}


def check_accessibility(results: Results) -> None:
    from ..browser.looks import AXE, list_axe_violations
    from ..browser.pictures import every_page

    if not AXE.is_file():
        results.add_failure("axe_violations", "run `npm install axe-core`, and set AXE_JS to its axe.min.js")
        return
    count = 0
    all_violations = []
    for name, page in every_page():
        all_violations += [f"{name}: {violation}" for violation in list_axe_violations(page)]
        count += 1
    results.add({"axe_pages": count, "axe_violations": len(all_violations)})
    for violation in all_violations:
        results.add_failure("axe_violations", violation)


def measure(results: Results, cases: Sequence[str], runs: int, long_runs: int) -> None:
    """Run what is missing of the wanted cases."""

    def missing(case: str, count: int) -> range:
        return range(results.count(case), count if case in cases else 0)

    def record_figures(figures: dict[str, float]) -> None:
        results.add(figures)
        print(*(f"{case} {value:.1f}" for case, value in figures.items()), file=sys.stderr, flush=True)

    if missing("axe_violations", 1):
        check_accessibility(results)
    if all(case.startswith("axe_") for case in cases):
        return
    with cluster() as (gateway, relay, context):
        for _ in missing("cpu_50_pages", long_runs):
            record_figures(load(gateway, context, "no_page"))
            with status_pages(context, 50):
                record_figures(load(gateway, context, "50_pages"))
        with status_pages(context) as page:
            for _ in missing("traffic_per_hour", long_runs):
                record_figures(traffic(page, relay))
            for _ in missing("failover_shown", runs):
                record_figures(time_failover_display(gateway, page))
            for _ in missing("presses_lost", 1):
                record_figures(measure_button_presses(gateway, page))
