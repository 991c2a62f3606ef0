"""Two gateways in one process: real stores and services, a fake hot side, and a wire that can be cut."""

import base64
import os
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, is_dataclass
from functools import cache
from ipaddress import ip_interface
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.agent.wiring import register_features
from flask_hsmx_cluster.core.agent_config import AgentConfig
from flask_hsmx_cluster.core.decision.model import Cause
from flask_hsmx_cluster.core.heartbeat.interface import Standing
from flask_hsmx_cluster.core.heartbeat.topology import Membership
from flask_hsmx_cluster.core.node.agent import Agent
from flask_hsmx_cluster.core.node.readiness import ReadinessManager
from flask_hsmx_cluster.core.node.state_disk import StateDiskManager
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute
from flask_hsmx_cluster.core.rpc.request import get_arguments
from flask_hsmx_cluster.core.store.store import NodeStore
from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.errors import ClusterError, NetworkError, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.replication.in_agent.process import ReplicatorProcess
from flask_hsmx_cluster.settings import checks

LAN_ADDRESS = "10.0.0.100"


def port(name: str, mac: str, *addresses: str, carrier: bool = True) -> dict[str, Any]:
    return {
        "name": name,
        "mac": mac,
        "carrier": carrier,
        "addresses": list(addresses),
        "leased": [],
        "kind": "ethernet",
        "mtu": 1500,
    }


def make_single_node_settings(**changes: Any) -> dict[str, Any]:
    """Return the settings of a one-gateway cluster, as an operator enters them on gateway A."""
    settings: dict[str, Any] = {
        "cluster_id": "",
        "nodes": [{"node_id": "self", "name": ""}],
        "virtual_ips": [{"address": f"{LAN_ADDRESS}/24", "port": "lan0"}],
        "links": [
            {"kind": "sync", "ends": {"self": {"port": "sync0", "address": "10.9.0.1/24"}}},
            {"kind": "backup", "ends": {"self": {"port": "backup0", "address": "10.8.0.1/24"}}},
        ],
        "advanced": {},
    }
    return {**settings, **changes}


ENDS_OF_B = {
    "sync": {"port": "sync0", "address": "10.9.0.2/24"},
    "backup": {"port": "backup0", "address": "10.8.0.2/24"},
}


@dataclass
class FakeHeartbeat:
    """A fake heartbeat loop that becomes active when it claims the role, and refuses settings on demand."""

    number: int
    role: str = "standalone"
    membership: Membership | None = None
    applied: list[Membership | None] = field(default_factory=list)
    refuse: str = ""
    stranger: str = ""
    blind: bool = False
    other: FakeHeartbeat | None = None
    path_states: dict[str, str] = field(default_factory=dict)
    maintenance_left_s: float = 0.0
    revision_of_peer: int = 0
    probed: list[dict[str, list[str]]] = field(default_factory=list)
    guests: dict[str, str] = field(default_factory=dict)
    requests: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    expected: int = 0

    def __post_init__(self) -> None:
        self.own_ports = [
            port("lan0", self.mac, f"10.0.0.{self.number}/24"),
            port("sync0", f"02:00:00:00:01:0{self.number}", f"10.9.0.{self.number}/24"),
            port("backup0", f"02:00:00:00:02:0{self.number}", f"10.8.0.{self.number}/24"),
        ]

    @property
    def mac(self) -> str:
        return f"02:00:00:00:00:0{self.number}"

    def peer_revision(self) -> int | None:
        peer = self.snapshot()["peer"]
        return peer.get("revision") if peer and peer.get("role") != "unknown" else None

    def snapshot(self) -> dict[str, Any]:
        peer = self.membership.settings.peer_of(self.membership.node_id) if self.membership else None
        return {
            "node": {
                "role": self.role,
                "maintenance_left_s": None,
                "name": f"gateway-{self.number}",
                "since_s": 0.0,
                "id": self.membership.node_id if self.membership else "",
                "why": "",
                "phase": "following",
                "phase_text": "",
                "term": 1,
                "health": [],
            },
            "peer": {
                "id": peer.node_id,
                "name": peer.name,
                "role": "unknown",
                "revision": self.revision_of_peer,
                "health": [],
                "maintenance": False,
            }
            if peer
            else None,
            "is_peer_restarting": False,
            "paths": [
                {"name": kind, "kind": kind, "state": state, "port": f"{kind}0", "local": "", "remote": ""}
                for kind, state in self.path_states.items()
            ],
            "virtual_ips": [],
            "router_advertisements": [],
            "preference": None,
            "arbiter": None,
            "alarms": [],
            "passed_checks": [],
            "failing_s": {},
            "guest_path": {"ports": ["lan0"], "uplinks": [], "served_s": None} if self.membership else None,
            "unanswered_s": {},
            "unanswered_by_peer": [],
            "unreached_by_peer": [],
            "pair_proofs": [],
            "data": {"synchronous": False, "degraded_since_s": None, "follower": None, "stale": None},
            "counters": {},
        }

    def alarms(self) -> list[dict[str, Any]]:
        return list(self.snapshot()["alarms"])

    def flush_events(self) -> None:
        pass

    def expect_settings(self) -> None:
        self.expected += 1

    def apply(self, membership: Membership | None) -> None:
        self.applied.append(membership)
        if membership is not None and self.refuse:
            raise NetworkError(self.refuse, "Mend it.")
        if membership is None:
            self.role = "standalone"
        elif self.membership is None:
            alone = membership.settings.peer_of(membership.node_id) is None
            self.role = "active" if membership.claim or alone else "passive"
        self.membership = membership

    def set_maintenance(self, on: bool, duration_s: int, force: bool) -> None:
        self.requests.append(
            ("maintenance", {"on": on, "duration_s": duration_s, **({"force": True} if force else {})})
        )

    def take_over(self, operator: str) -> None:
        self.requests.append(("take_over", {"by": operator}))

    def prepare_restart(self, within_s: float) -> None:
        self.requests.append(("restart", {"within_s": within_s}))

    def fail_over(self, force: bool) -> dict[str, Any]:
        self.requests.append(("failover", {"force": True} if force else {}))
        if self.role != "active" or self.other is None or self.other.role != "passive":
            raise RequestRefused("The other gateway is not ready.")
        self.role = "passive"
        self.other.role = "active"
        return {"took_ms": 1.0, "to": "B"}

    def ports(self) -> list[dict[str, Any]]:
        return self.own_ports

    def probe_address(self, port: str, address: str, timeout_s: float) -> list[str]:
        macs = [self.stranger] if self.stranger else []
        other = self.other
        if other is not None and other.role == "active" and not self.blind and other.membership is not None:
            vips = other.membership.settings.virtual_ips
            if any(str(vip.address.ip) == address and vip.port == port for vip in vips):
                macs.append(other.mac)
        return macs

    def probe_addresses(self, wanted: Mapping[str, Sequence[str]]) -> dict[tuple[str, str], list[str]]:
        self.probed.append({port: list(addresses) for port, addresses in wanted.items()})
        places = [(port, address) for port, addresses in wanted.items() for address in addresses]
        return {place: [self.guests[place[1]]] for place in places if place[1] in self.guests}

    def find_running_gateway(self, membership: Membership) -> str:
        return "The other gateway is heard on lan0." if self.other and self.other.membership else ""

    def peer_macs(self) -> dict[str, str]:
        return {"lan0": self.other.mac} if self.other and self.membership else {}

    def listen_to_workers(self) -> None: ...

    def report_health(self, cause: Cause, bad: bool, age_s: float = 0.0, has_grace: bool = True) -> None: ...

    def report_guests(self, observation: object) -> None: ...

    def report_data_comparison(self, newer: bool | None, delivered: bool = False) -> None: ...

    def report_complete_copy(self) -> None: ...

    def awaits_peer_data(self) -> bool:
        return False

    def read_standing(self) -> Standing:
        return Standing()

    def may_fetch_peer_data(self) -> bool:
        return False

    def report_app(self, works: bool, is_peer_down: bool = False) -> None: ...

    def block_failback(self, why: str) -> None: ...

    def restore_maintenance(self, left_s: float) -> None:
        self.maintenance_left_s = left_s


class FakeAddressSetter:
    """Sets own addresses on the ports of a :class:`FakeHeartbeat`."""

    def __init__(self, heartbeat: FakeHeartbeat) -> None:
        self.ports = heartbeat.own_ports
        self.acts: list[str] = []
        self.refuse = ""

    def present(self) -> dict[str, tuple[Any, ...]]:
        return {port["name"]: tuple(map(ip_interface, port["addresses"])) for port in self.ports}

    def add(self, port: str, address: Any) -> None:
        if str(address) == self.refuse:
            raise NetworkError("The kernel refused an address", "Mend it.")
        addresses = self._addresses(port)
        addresses[:] = [
            existing for existing in addresses if address.version == 4 or ip_interface(existing).ip != address.ip
        ]
        addresses.append(str(address))
        self.acts.append(f"+{address}@{port}")

    def remove(self, port: str, address: Any) -> None:
        if str(address) in self._addresses(port):
            self._addresses(port).remove(str(address))
            self.acts.append(f"-{address}@{port}")

    def _addresses(self, port: str) -> list[str]:
        return next(entry["addresses"] for entry in self.ports if entry["name"] == port)  # type: ignore[no-any-return]


class Operator:
    """Calls an agent's control requests as methods that have their wire names: ``operator.leave(force=True)``."""

    def __init__(self, agent: Agent) -> None:
        self._control = agent.control

    def __getattr__(self, wire_name: str) -> Callable[..., Any]:
        declaration = self._control.get_request_class(wire_name)
        declared = get_arguments(declaration)
        names = sorted(declared, key=lambda name: not declared[name].required)

        def call(*positional: Any, **named: Any) -> Any:
            reply = self._control.dispatch(declaration(**dict(zip(names, positional, strict=False)), **named))
            return write(reply) if is_dataclass(reply) else reply

        return call


@dataclass
class Gateway:
    config: AgentConfig
    store: NodeStore
    heartbeat: FakeHeartbeat
    address_setter: FakeAddressSetter
    agent: Agent
    service: Operator
    #: The names of the jobs that were asked to run at once.
    woken: list[str]

    def jobs(self) -> dict[str, Any]:
        """Return period and function of each job that is scheduled now, by name."""
        jobs: dict[str, Any] = {}
        for manager in self.agent.managers:
            manager.schedule_jobs(jobs.update)
        return jobs

    def event_kinds(self) -> list[str]:
        return [event["kind"] for event in self.store.events()]


#: Sees each message: destination (A or B), path, and a function that delivers it; returns the answer.
Tap = Callable[[str, str, Callable[[], bytes]], bytes]


class World:
    """A simulated network with gateways A and B. Gateway C may be added later.

    :param links: replicators, by gateway; without one a gateway's database is never shared.
    :param proofs: False leaves out the proofs that need a periodic job: the state disk's and the other gateway's.
    :ivar cut: True while nothing passes.
    :ivar unplugged: addresses that nobody reaches.
    :ivar tap: may lose, delay or count messages.
    """

    def __init__(self, root: Path, links: Mapping[str, Any] | None = None, proofs: bool = False) -> None:
        self.root = root
        self.proofs = proofs
        self.links = links or {}
        self.cut = False
        self.unplugged: set[str] = set()
        self.tap: Tap = lambda _to, _path, deliver: deliver()
        self.posted: list[tuple[tuple[PeerRoute, ...], str, bytes]] = []
        self.gateways: dict[str, Gateway] = {}
        for name in "AB":
            self.start(name)
        self.a = self.gateways["A"]
        self.b = self.gateways["B"]

    def start(self, name: str, heartbeat: FakeHeartbeat | None = None) -> Gateway:
        """Start, or start anew, an agent on its state directory."""
        number = "ABC".index(name) + 1
        state_dir = self.root / name
        state_dir.mkdir(exist_ok=True)
        (state_dir / "machine-id").write_text(f"machine {name}\n")
        scope = getattr(self.links.get(name), "scope", "")
        config = AgentConfig(str(state_dir), str(state_dir / "agent.sock"), "5.3", node_name=name, scope=scope)
        store = NodeStore.open(config)
        heartbeat = heartbeat or FakeHeartbeat(number)
        address_setter = FakeAddressSetter(heartbeat)
        woken: list[str] = []
        agent = Agent(
            config,
            store,
            heartbeat,
            parts={ReplicatorProcess: self.links[name]} if name in self.links else {},
            wake=woken.append,
            job_status=list,
            exit_process=lambda: None,
            post=self._post,
            address_setter=address_setter,
        )
        register_features(agent)
        if not self.proofs:
            agent.managers.remove(agent.get(StateDiskManager))
            agent.get(ReadinessManager).fetch_peer_readiness_checks = lambda: "not asked"
            agent.get(ReadinessManager)._collect_peer_check_results = lambda _peer, _now: []
        gateway = Gateway(config, store, heartbeat, address_setter, agent, Operator(agent), woken)
        self.gateways[name] = gateway
        self.a, self.b = self.gateways.get("A", gateway), self.gateways.get("B", gateway)
        self.a.heartbeat.other = self.b.heartbeat
        self.b.heartbeat.other = self.a.heartbeat
        gateway.agent.membership.resume()
        return gateway

    def restart(self, name: str) -> Gateway:
        """Kill an agent and start it again."""
        self.gateways[name].store.close()
        return self.start(name)

    def close(self) -> None:
        for gateway in self.gateways.values():
            gateway.store.close()

    def form(self) -> None:
        """Make a cluster of both; A is the active one."""
        code = self.a.service.create(make_single_node_settings())["code"]
        self.b.service.join("10.9.0.1", code, ENDS_OF_B)

    def edited(self, name: str, **advanced: int) -> dict[str, Any]:
        """Change advanced settings on a gateway."""
        service = self.gateways[name].service
        current = service.settings()
        settings = current["settings"]
        settings["advanced"].update(advanced)
        return service.propose(settings, current["revision"])

    def answer_from(self, address: str) -> bytes:
        """Deliver the message posted last to gateway A as if it had come from another address."""
        message = base64.b64encode(self.posted[-1][2]).decode()
        return base64.b64decode(self.a.service.peer(message, address)["message"])

    def _find_gateway_at(self, address: str) -> str | None:
        """Return the gateway that has an address. The active gateway has the virtual IPs."""
        if address.endswith(".100"):
            active = (name for name, gateway in self.gateways.items() if gateway.heartbeat.role == "active")
            return next(active, None)
        return "ABC"[int(address[-1]) - 1]

    def _post(
        self, routes: Sequence[PeerRoute], port: int, path: str, body: bytes, timeout_s: float, repeatable: bool = True
    ) -> bytes:
        self.posted.append((tuple(routes), path, body))
        if self.cut or not routes or routes[0].remote in self.unplugged:
            raise PeerUnavailable("The other gateway did not answer (cut).")
        if (to := self._find_gateway_at(routes[0].remote)) is None:
            raise PeerUnavailable("The other gateway did not answer (nobody there).")

        def deliver() -> bytes:
            service = self.gateways[to].service
            message = base64.b64encode(body).decode()
            try:
                if path.endswith("/pair"):
                    return base64.b64decode(service.pair(message)["message"])
                return base64.b64decode(service.peer(message, routes[0].local)["message"])
            except ClusterError as error:
                raise PeerUnavailable(f"The other gateway's web app answered 400 ({error.message}).") from None

        return self.tap(to, path, deliver)


@contextmanager
def full_disk(store: NodeStore) -> Iterator[None]:
    """Make every write to a node store fail, while reads still work."""

    def refuse(on: bool) -> None:
        with store.file._engine.connect() as connection:
            connection.exec_driver_sql(f"PRAGMA query_only = {int(on)}")

    refuse(True)
    yield
    refuse(False)


class FakeEchoWindow:
    """Replaces :class:`flask_hsmx_cluster.membership.echo_window.EchoWindow` where there are no real links."""

    unheard: set[str] = set()

    def __init__(self, routes: dict[str, PeerRoute], port: int, token: bytes) -> None:
        self._kinds = set(routes)

    def open(self) -> None: ...

    def start(self, duration_s: float = 0) -> None: ...

    def result(self) -> list[str]:
        return sorted(self._kinds - self.unheard)


@contextmanager
def make_memory_directory() -> Iterator[Path]:
    """Provide a directory in memory, so that synced writes are fast."""
    with tempfile.TemporaryDirectory(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None) as path:
        yield Path(path)


def stub_link_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the checks that need real links pass."""
    monkeypatch.setattr("flask_hsmx_cluster.membership.invitation.EchoWindow", FakeEchoWindow)
    monkeypatch.setattr("flask_hsmx_cluster.membership.join.EchoWindow", FakeEchoWindow)
    monkeypatch.setattr(FakeEchoWindow, "unheard", set())
    monkeypatch.setattr(checks, "reachable", lambda route, port: "")
    monkeypatch.setattr("flask_hsmx_cluster.firewall.port_probes.reachable", lambda route, port: "")
    monkeypatch.setattr(
        "flask_hsmx_cluster.membership.introduction.host_key", lambda files: ""
    )  # both gateways run on this machine


@cache
def _read_formed_stores() -> dict[Path, bytes]:
    """Form a pair once, and return its node stores. Forming costs twice as much as starting."""
    with make_memory_directory() as root:
        world = World(root)
        world.form()
        world.close()
        return {path.relative_to(root): path.read_bytes() for path in root.glob("*/node.sqlite")}


@contextmanager
def start_formed_world(monkeypatch: pytest.MonkeyPatch, proofs: bool = False) -> Iterator[World]:
    """Yield two new agents on a copy of a formed pair's state."""
    stub_link_checks(monkeypatch)
    with make_memory_directory() as root:
        for path, content in _read_formed_stores().items():
            (root / path).parent.mkdir()
            (root / path).write_bytes(content)
        world = World(root, proofs=proofs)
        world.a.heartbeat.role = "active"
        yield world
        world.close()


def deliver(gateway: Gateway) -> str | None:
    return gateway.jobs()["deliver settings"][1]()


def get_applied_hold_s(gateway: Gateway) -> int:
    """Return the hold time that the heartbeat has applied, and assert that the store agrees."""
    membership = gateway.heartbeat.membership
    revision_state = gateway.store.revision_state()
    assert membership is not None
    assert revision_state is not None
    assert membership.settings == revision_state.applied.settings
    assert membership.digest == revision_state.applied.digest
    return membership.settings.advanced.boot_hold_s


class CrashAtMessage:
    """Crashes the agent that makes a settings change, at its n-th message."""

    class Died(BaseException):
        pass

    def __init__(self, at: int, delivered: bool) -> None:
        self.at = at
        self.delivered = delivered
        self.seen = 0

    def __call__(self, to: str, path: str, deliver: Callable[[], bytes]) -> bytes:
        self.seen += 1
        if self.seen > self.at or (self.seen == self.at and not self.delivered):
            raise self.Died
        answer = deliver()
        if self.seen == self.at:
            raise self.Died
        return answer
