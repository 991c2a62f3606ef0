"""The demo: ``python -m sample_app.demo``. Starts the lab with the sample firmware and shows it on 127.0.0.1.

``--tour`` shows it unattended instead, and ends. Without root, the firmware runs on a simulated pair.
"""

import argparse
import contextlib
import os
import signal
import sys

from flask_hsmx_cluster.testing.development import LAB_PATH

from ..lab import Lab, LabError
from ..machines import APP, Machines
from . import tour
from .forward import Forwarder, Target, find_free_ports
from .lab_page import LabPage
from .serving import Server

#: The search for four consecutive free ports starts here.
FIRST_PORT = 8080


def main() -> int:
    """Read the command line, and do what it asks."""
    parser = argparse.ArgumentParser(prog="sample_app/run", description="Two gateways in a lab on this machine.")
    parser.add_argument("--tour", action="store_true", help="show it unattended, print a table, and end")
    parser.add_argument("--json", action="store_true", help="with --tour: print JSON instead of the table")
    parser.add_argument("--port", type=int, default=FIRST_PORT, help=f"first of four ports (default {FIRST_PORT})")
    options = parser.parse_args()
    if options.json and not options.tour:
        parser.error("--json needs --tour")
    if not 1 <= options.port <= 65000:
        parser.error("--port must be from 1 to 65000")
    if os.geteuid() and options.tour:
        print("The tour measures the real lab, which needs root: sudo sample_app/run --tour", file=sys.stderr)
        return 2
    if os.geteuid():
        return run_simulation(options.port)
    try:
        return tour.run(options.json) if options.tour else run_lab(options.port)
    except LabError as error:
        print(f"The lab gave up: {error}", file=sys.stderr)
        return 1


def run_simulation(first_port: int) -> int:
    """Run the firmware on a simulated pair until SIGINT or SIGTERM."""
    from .simulation import create_temporary_app  # the real lab runs the firmware in other processes

    print("Starting a simulated pair. The real lab needs root: sudo sample_app/run", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with (
        contextlib.suppress(KeyboardInterrupt),
        contextlib.closing(Server(create_temporary_app(), find_free_ports(first_port))) as server,
    ):
        print(
            f"""
  The firmware  {server.url}/network/cluster/     log in as admin / admin
  The lab       {server.url}{LAB_PATH}/      pull cables, switch power

Ctrl-C ends it all.""",
            flush=True,
        )
        signal.pause()
    return 0


def run_lab(first_port: int) -> int:
    """Run the lab until SIGINT or SIGTERM."""
    print("Starting two gateways, a client and a router ...", flush=True)
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(Lab(app=APP, postgres=True, wan=True))
        machines = stack.enter_context(contextlib.closing(Machines(lab, portal=True)))
        machines.start()
        port = find_free_ports(first_port)
        if port != first_port:
            print(f"Port {first_port} is taken, perhaps by another demo; this one uses {port} to {port + 3}.")
        addresses = [gateway.address("lan0").split("/")[0] for gateway in lab.gateways]
        # Each gateway is reached as from its own console, so that its pages also work while it is cut off.
        targets = {
            port + 1: Target("Gateway A", addresses[0], origin=lab.a.namespace),
            port + 2: Target("Gateway B", addresses[1], origin=lab.b.namespace),
            port + 3: Target(f"The virtual IP, {lab.virtual_ip},", lab.virtual_ip),
        }
        forwarder = Forwarder(lab.client, targets)
        forwarder.start()
        stack.callback(forwarder.close)
        links = {name: f"http://127.0.0.1:{port + number}" for number, name in enumerate(("a", "b", "virtual"), 1)}
        stack.enter_context(contextlib.closing(LabPage(machines, links, port)))
        print(
            f"""
  The lab     http://127.0.0.1:{port}     pull cables, switch power, watch the client
  Gateway A   {links["a"]}     log in as admin / admin
  Gateway B   {links["b"]}     log in as admin / admin
  Virtual IP  {links["virtual"]}     whoever is active answers (after forming the cluster)
  The portal  {links["virtual"]}/welcome     log in as a guest, with a code from the page Vouchers

Ctrl-C ends it all.""",
            flush=True,
        )
        with contextlib.suppress(KeyboardInterrupt):
            signal.pause()
        print("\nTaking the lab down ...", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
