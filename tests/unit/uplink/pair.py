"""Two gateways with scripted traces and traffic."""

import json
from dataclasses import replace
from ipaddress import ip_interface
from types import SimpleNamespace

from flask_hsmx_cluster.core.decision.events import GuestsChecked
from flask_hsmx_cluster.core.decision.model import Traffic
from flask_hsmx_cluster.core.settings.networks import Network
from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.uplink.flows import Destination, Flow, Kind
from flask_hsmx_cluster.uplink.manager import UplinkManager
from flask_hsmx_cluster.uplink.model import Step, UplinkTestResult
from flask_hsmx_cluster.uplink.peer_api import ShareServedGuests
from flask_hsmx_cluster.uplink.traffic_manager import TrafficManager
from flask_hsmx_cluster.uplink.traffic_rules import MEMORY_S
from tests.unit.agent_core import make_core
from tests.unit.settings.examples import GOOD

SETTINGS = replace(GOOD, virtual_ips=GOOD.virtual_ips[:1])
TWELVE = replace(SETTINGS, networks=tuple(Network(ip_interface(f"10.{n}.0.1/16"), f"lan{n}") for n in range(1, 12)))
WORKING = (Step.CARRIER, Step.ROUTER, Step.ROUTE, Step.FORWARD, Step.NAT, Step.REPLY, Step.TCP)
NO_UPLINK = UplinkTestResult({Step.ROUTE: False})
PORTAL = UplinkTestResult({Step.CARRIER: True, Step.ROUTER: True, Step.ROUTE: True}, "wan0", portal=True)
NOTHING = Traffic("lan0")
SITES = [Destination(bytes((198, 51, 100, number)), Kind.CONNECTION, 443) for number in range(5)]
GATEWAY = Destination(bytes((10, 0, 0, 100)), Kind.LOCAL, 80)
OWN_RESOLVER = Destination(GATEWAY.address, Kind.LOOKUP, 53)


def failing(*steps: Step) -> UplinkTestResult:
    return UplinkTestResult({step: step not in steps for step in (*WORKING, *steps)}, "wan0")


class Table:
    """The kernel's notes. ``tests/lab/test_traffic_table.py`` checks the real ones."""

    def __init__(self, pair):
        self.pair = pair
        self.exists = True
        self.sets = {}
        self.changes = {}
        self.delivered_at = float("-inf")

    def maintain(self, _paths):
        return self.exists

    def read_changes(self):
        changes, self.changes = self.changes, {}
        return changes

    def read_flows(self, name, owner):
        return {flow: at for flow, at in self.sets.get((name, owner), {}).items() if at > self.pair.now - MEMORY_S}

    def note(self, outcome, guest, owner, destination):
        if outcome == "delivered":  # on an open connection
            self.delivered_at = self.pair.now
            return
        flow = Flow(((10 << 24) + guest).to_bytes(len(destination.address)), destination)
        if isinstance(owner, int):
            self.changes.setdefault(owner, set()).update([flow.kind] if outcome == "served" else [])
        self.sets.get(("tried", owner), {}).pop(flow, None)
        names = {"served": ["answered"], "relayed": ["relayed"], "stopped": ["tried"], "left": ["tried", "left"]}
        for name in names[outcome]:
            self.sets.setdefault((name, owner), {})[flow] = self.pair.now - 0.5


class Gateway:
    """Both managers with a fake cluster, kernel and scheduler."""

    def __init__(self, pair, role):
        self.pair = pair
        self.role = role
        self.result = failing()
        self.results_by_port = {}
        self.dead_ports = set()
        self.observed = None
        self.verdict = None
        self.sent = []
        self.peer = None
        self.table = Table(pair)
        self.due_at = {}
        self.snapshot = {"unreached_by_peer": []}
        heartbeat = SimpleNamespace(
            report_guests=self.report_guests, peer_revision=lambda: 1, snapshot=lambda: self.snapshot
        )
        self.cluster = SimpleNamespace(
            role=lambda: self.role,
            revision_state=lambda: SimpleNamespace(applied=SimpleNamespace(settings=pair.settings, number=1)),
            node_id="",
            leased_port=None,
        )
        config = SimpleNamespace(services="")
        core = make_core(cluster=self.cluster, config=config, heartbeat=heartbeat, rpc=self, wake=self.wake)
        self.tests = UplinkManager(core, self)
        self.traffic = TrafficManager(core, self.tests, self.table)

    def wake(self, job):
        self.due_at[job] = 0

    def run_due_jobs(self):
        for name, (period, work) in (self.traffic.periodic_jobs() | self.tests.periodic_jobs()).items():
            if self.due_at.get(name, 0) <= self.pair.now:
                work()
                self.due_at[name] = self.pair.now + (period() if callable(period) else period)

    def report_guests(self, event):
        if isinstance(event, GuestsChecked):
            self.verdict = event.result
        else:
            self.observed = event
            self.pair.reports += [
                (self.verdict, network)
                for network in event.networks
                if network.trying or network.in_site_outage or network.formerly_served
            ]

    def send(self, request):
        self.sent.append(request)
        received = type(request).from_json(json.loads(json.dumps(request.to_json())))
        if isinstance(request, ShareServedGuests):
            return self.peer.traffic.remember_served_guests(received)
        return request.read_reply(json.loads(json.dumps(write(self.peer.tests.exchange_uplink_reports(received)))))

    def trace(self, path, _active, known_portal):
        if isinstance(self.result, Exception):
            raise self.result
        return self.results_by_port.get(path.port, self.result)

    def read_carriers(self, ports):
        return {port: port not in self.dead_ports for port in ports}

    def alarms(self):
        return " ".join(f"{alarm.severity}: {alarm.text}" for alarm in self.tests.alarms())

    def proof(self, key="uplink"):
        return next(proof for proof in self.tests.proofs() if proof.key == key).evaluate("", self.pair.now)

    def state(self):
        return self.traffic.get_status()[0]["state"]


class Pair:
    def __init__(self):
        self.now = 1000.0
        self.settings = SETTINGS
        self.firmware = SimpleNamespace(services=(), hooks=())
        #: Each bad news that a decision core got, with the test's result at that time.
        self.reports = []
        self.a = Gateway(self, "active")
        self.b = Gateway(self, "passive")
        self.a.peer = self.b
        self.b.peer = self.a

    def run(self, seconds=20, network=0, to=SITES, **guests):
        """Let time pass. Each second, these guests are ``served``, are ``stopped``, or their packets have ``left``."""
        self.play(seconds, *((outcome, numbers, network, one) for outcome, numbers in guests.items() for one in to))

    def play(self, seconds, *habits):
        """Let time pass. A habit is an outcome, its guests, their network and their destination."""
        active = self.a if self.a.role == "active" else self.b
        for _ in range(seconds):
            self.now += 1
            for outcome, numbers, network, destination in habits:
                for number in numbers:
                    active.table.note(outcome, number, network, destination)
            self.a.run_due_jobs()
            self.b.run_due_jobs()

    def fail_over(self):
        self.a.role, self.b.role = self.b.role, self.a.role
        for gateway in (self.a, self.b):
            gateway.traffic.on_role_change()
            gateway.run_due_jobs()

    def alarms(self):
        return self.a.alarms() + self.b.alarms()

    def was_dark(self):
        return any(network.in_site_outage for _verdict, network in self.reports)

    def verdicts(self):
        return {verdict for verdict, _network in self.reports}
