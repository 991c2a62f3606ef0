"""The heartbeat loop's dealings with other threads, without sockets or a kernel."""

import os
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision.events import Announce, HandoverEnded, Renew
from flask_hsmx_cluster.core.decision.health import Health
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, HandoverReason, Role
from flask_hsmx_cluster.core.heartbeat import loop as heartbeat_loop
from flask_hsmx_cluster.core.heartbeat import topology
from flask_hsmx_cluster.core.heartbeat.loop import HeartbeatLoop
from flask_hsmx_cluster.core.heartbeat.runtime import NodeRuntime
from flask_hsmx_cluster.core.heartbeat.startup import ActiveTermFile, reserve_initial_terms
from flask_hsmx_cluster.core.store.background_writer import StoreWriter
from flask_hsmx_cluster.core.store.sqlite import StoreError
from flask_hsmx_cluster.errors import NetworkError, RequestRefused


@pytest.fixture
def notes() -> list[tuple[Any, ...]]:
    return []


@pytest.fixture
def loop(notes: list[tuple[Any, ...]]) -> HeartbeatLoop:
    writer: Any = SimpleNamespace(submit=lambda job: job(), record=lambda *arguments: notes.append(arguments))
    return HeartbeatLoop(writer, ActiveTermFile(Path("/nowhere")), 5555)


def run_calls_inline(loop: HeartbeatLoop, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the loop run each call at once, on the caller's thread."""
    monkeypatch.setattr(loop, "call", lambda work, timeout_s=5.0: work())


def test_settings_that_were_replaced_meanwhile_are_not_applied_again(
    loop: HeartbeatLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A network change just before the gateway leaves must not put it back into the cluster."""
    run_calls_inline(loop, monkeypatch)
    applied: list[Any] = []
    monkeypatch.setattr(loop, "_apply", applied.append)
    old: Any = SimpleNamespace()
    loop._runtime = SimpleNamespace(membership=old)  # type: ignore[assignment]
    with loop._applying:
        thread = threading.Thread(target=loop._reapply_membership, args=(old,))
        thread.start()
        loop._runtime = None
    thread.join(60)
    assert not applied
    loop._runtime = SimpleNamespace(membership=old)  # type: ignore[assignment]
    loop._reapply_membership(old)
    assert applied == [old]


@pytest.mark.parametrize("there", [True, False])
def test_reference_address_is_probed_once_a_port_has_an_address_in_its_network(
    loop: HeartbeatLoop, monkeypatch: pytest.MonkeyPatch, there: bool
) -> None:
    """At boot DHCP may answer after the agent has begun."""
    run_calls_inline(loop, monkeypatch)
    monkeypatch.setattr(heartbeat_loop, "ports_now", list)
    monkeypatch.setattr(
        topology, "list_reference_addresses", lambda settings, ports: {"wan0": ["203.0.113.254"]} if there else {}
    )
    membership: Any = SimpleNamespace(settings=None)
    loop._runtime = SimpleNamespace(stale=False)  # type: ignore[assignment]
    loop._check_reference_ports(membership)
    assert loop._runtime is not None
    assert loop._runtime.stale is there


@pytest.mark.parametrize("renewed_at", [None, 1000.0])
def test_settings_change_during_a_takeover_does_not_add_addresses_early(
    loop: HeartbeatLoop, renewed_at: float | None
) -> None:
    """A gateway that is becoming active waits for its data: a change of the settings meanwhile takes no addresses."""
    done: list[Any] = []
    lease = SimpleNamespace(addresses=[], routes=[])
    core = SimpleNamespace(role=Role.ACTIVE, renewed_at=renewed_at, term="its term")
    new: Any = SimpleNamespace(core=core, lease=lease, perform=done.extend, remember_term=done.append)
    new.holds_addresses = lambda: NodeRuntime.holds_addresses(new)
    new.reconcile = lambda: done.append("reconciled")
    loop._migrate_addresses(SimpleNamespace(lease=lease), new)  # type: ignore[arg-type]
    assert done == ([] if renewed_at is None else ["its term", Renew(), Announce(), "reconciled"])


def test_restart_right_after_a_takeover_waits_for_the_addresses(
    loop: HeartbeatLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_calls_inline(loop, monkeypatch)
    answers, left_at_request = [False, False, True], []
    monkeypatch.setattr(HeartbeatLoop, "role", "active", raising=False)
    monkeypatch.setattr(loop, "_request_role_change", lambda _event: left_at_request.append(len(answers)))
    monkeypatch.setattr(loop, "_restart_memory", SimpleNamespace(save=lambda _core: None))
    loop._runtime = SimpleNamespace(core=None, holds_addresses=lambda: answers.pop(0))  # type: ignore[assignment]
    loop.prepare_restart(60.0)
    assert left_at_request == [0]


def test_failure_to_reapply_the_settings_is_retried_and_logged_once(
    loop: HeartbeatLoop, notes: list[tuple[Any, ...]], monkeypatch: pytest.MonkeyPatch
) -> None:
    run_calls_inline(loop, monkeypatch)

    def fail(_membership: Any) -> None:
        raise NetworkError("There is no port lan0 on this gateway.", "")

    monkeypatch.setattr(loop, "_apply", fail)
    runtime: Any = SimpleNamespace(membership=SimpleNamespace(), stale=False)
    loop._runtime = runtime
    for _ in range(3):
        runtime.stale = False
        loop._reapply_membership(runtime.membership)
        assert runtime.stale, "it is tried again"
    assert [note[0] for note in notes] == ["apply_failed"]


@pytest.mark.parametrize(("role", "remedy"), [(Role.ACTIVE, "Nothing was changed"), (Role.PASSIVE, "has released")])
def test_a_failed_failover_says_whether_the_addresses_were_released(
    loop: HeartbeatLoop, monkeypatch: pytest.MonkeyPatch, role: Role, remedy: str
) -> None:
    run_calls_inline(loop, monkeypatch)
    core = SimpleNamespace(active=SimpleNamespace(handover=None), role=role)
    failed = HandoverEnded(False, "gw-b did not take over in time", 0.5)
    loop._runtime = SimpleNamespace(core=core, dispatch=lambda _: loop._on_handover_ended(failed))  # type: ignore[assignment]
    with pytest.raises(RequestRefused) as refusal:
        loop.fail_over(force=False)
    assert remedy in refusal.value.remedy


def test_concurrent_handover_is_refused_and_the_first_gets_its_result(
    loop: HeartbeatLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_calls_inline(loop, monkeypatch)
    requested = threading.Event()
    active = SimpleNamespace(handover=None)

    def dispatch(_event: Any) -> None:
        active.handover = object()  # type: ignore[assignment]
        requested.set()

    core = SimpleNamespace(active=active, plan=SimpleNamespace(peer_name="gw-b"))
    loop._runtime = SimpleNamespace(core=core, dispatch=dispatch)  # type: ignore[assignment]
    results: list[Any] = []
    first = threading.Thread(target=lambda: results.append(loop._hand_over(HandoverReason.REQUEST)))
    first.start()
    assert requested.wait(60)
    with pytest.raises(RequestRefused, match="in progress"):
        loop._hand_over(HandoverReason.REQUEST)
    loop._on_handover_ended(HandoverEnded(True, "done", 0.002))
    first.join(60)
    assert results == [{"took_ms": 2.0, "to": "gw-b"}]


def test_full_disk_does_not_prevent_joining_the_cluster() -> None:
    """Hard case ``gates``: what cannot be written postpones nothing; the terms stay unlike those of other runs."""

    class FullDisk:
        def __init__(self) -> None:
            self.events: list[str] = []
            self.terms = self

        def highest_reserved(self) -> int:
            return 40

        def reserve(self, counter: int) -> None:
            raise StoreError("The node store cannot be written: disk full")

        def store_event(self, kind: str, severity: str, text: str, evidence: list[str], facts: object, at: str) -> None:
            self.events.append(kind)

    store = FullDisk()
    writer = StoreWriter(store)  # type: ignore[arg-type]
    first, last = reserve_initial_terms(writer)
    assert first > 40, "none of them counts as reserved"
    assert last == first - 1, "none of them counts as reserved"
    writer.close(60)
    assert store.events == ["terms_not_reserved"]


def test_event_callback_runs_before_the_disk_write() -> None:
    order: list[str] = []
    store = SimpleNamespace(store_event=lambda kind, *_rest: order.append(f"written: {kind}"))
    writer = StoreWriter(store)  # type: ignore[arg-type]
    writer.on_event("active", lambda: order.append("told"))
    writer.record("passive", "info", "Became passive.")
    writer.record("active", "info", "Became active.")
    writer.close(60)
    assert order == ["written: passive", "told", "written: active"]


def test_failed_durable_write_is_retried_until_it_succeeds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.core.store.background_writer.RETRY_INTERVAL_S", 0.02)
    tried = threading.Event()
    written = threading.Event()
    full = [True]
    order: list[str] = []

    def job(name: str) -> Callable[[], None]:
        def write() -> None:
            tried.set()
            if full[0]:
                raise StoreError("The node store cannot be written: disk full")
            order.append(name)
            written.set()

        return write

    writer = StoreWriter(SimpleNamespace())  # type: ignore[arg-type]
    writer.submit_with_retry("term", job("the term before"))
    assert tried.wait(60)
    writer.submit_with_retry("term", job("the term"))
    full[0] = False
    assert written.wait(60)
    full[0] = True
    writer.submit_with_retry("terms", job("terms"))
    full[0] = False
    writer.close(60)
    assert order in (["the term", "terms"], ["the term before", "the term", "terms"])


def test_failed_durable_write_is_retried_under_a_flood_of_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.core.store.background_writer.RETRY_INTERVAL_S", 0.02)
    written = threading.Event()
    tries = []

    def write() -> None:
        tries.append(1)
        if len(tries) < 3:
            raise StoreError("The node store cannot be written: disk full")
        written.set()

    writer = StoreWriter(SimpleNamespace())  # type: ignore[arg-type]

    def event() -> None:
        """Queue another event, so that the flood never ends."""
        if not written.wait(0.001):
            writer.submit(event)

    writer.submit(event)
    writer.submit_with_retry("term", write)
    assert written.wait(60)
    writer.close(60)


def test_messages_of_a_restarted_worker_are_read_although_its_descriptor_is_reused(
    loop: HeartbeatLoop,
) -> None:
    ours, theirs = socket.socketpair()
    loop.services.fileno = ours.fileno  # type: ignore[method-assign]
    loop._listen_to_workers()
    loop._listen_to_workers()
    number = ours.detach()
    again, far = socket.socketpair()
    os.dup2(again.fileno(), number)  # this closes the previous socket, which silently leaves the poll
    again.close()
    loop.services.fileno = lambda: number  # type: ignore[method-assign]
    loop._listen_to_workers()
    far.send(b"x")
    assert loop._selector.wait(60) == [loop._readers[loop.services]]
    for connection in (theirs, far):
        connection.close()
    os.close(number)


def test_loop_is_woken_only_for_health_reports_that_change_something(
    loop: HeartbeatLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_calls_inline(loop, monkeypatch)
    disk = Cause(CauseKind.DISK)
    health = Health()
    reports = []
    loop._runtime = SimpleNamespace(core=SimpleNamespace(health=health), dispatch=reports.append)  # type: ignore[assignment]
    for bad in (False, True, False):
        loop.report_health(disk, bad)
        health.report(disk, bad, 0.0)
    assert [report.bad for report in reports] == [True, False]
