"""A difference is known until it is repaired or seen gone, and the comparison runs once a day."""

import itertools
import json
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.replication.verify import differences
from flask_hsmx_cluster.replication.verify.comparison import TableResult, VerifyResult
from flask_hsmx_cluster.replication.verify.differences import (
    COMPARE_INTERVAL_S,
    RECHECK_DELAY_S,
    RETRY_INTERVAL_S,
    START_DELAY_S,
    DifferenceMonitor,
)
from flask_hsmx_cluster.replication.verify.verify_task import serialize_result

EQUAL = TableResult("voucher", key_columns=("id",))
DIFFERENT = TableResult("voucher", key_columns=("id",), differing=(("9",),))
UNREADABLE = TableResult("voucher", problem="It is locked.")
RUNS = itertools.count()


def build_cluster(directory, role="passive"):
    directory.mkdir(exist_ok=True)
    nodes = [SimpleNamespace(node_id="a" * 32), SimpleNamespace(node_id="b" * 32)]
    settings = SimpleNamespace(nodes=nodes)
    return SimpleNamespace(
        state_dir=directory, nodes=nodes, settings=lambda: settings, role=lambda: role, foreign=False
    )


def build_monitor(cluster):
    return DifferenceMonitor(cluster, cluster.state_dir)


def finished_comparison(*tables, repaired=None):
    return {
        "mode": "scheduled",
        "ended_at": "2020-01-01T00:00:00+00:00",
        "ended_s": boot_time_s() + next(RUNS) / 1e6,
        "result": serialize_result(VerifyResult(tables, 1.0)) if tables else None,
        "repaired": repaired,
    }


def alarms(monitor):
    return [alarm.key for alarm in monitor.alarms()]


def due_after(monitor, seconds):
    now = boot_time_s()
    monitor.is_due(False, now)
    monitor.is_due(True, now)
    return monitor.is_due(True, now + seconds)


@pytest.fixture
def cluster(tmp_path):
    return build_cluster(tmp_path)


@pytest.fixture
def monitor(cluster):
    return build_monitor(cluster)


def test_databases_that_were_never_compared_cause_no_alarm_and_no_failed_readiness_check(monitor):
    assert alarms(monitor) == []
    assert list(monitor.proofs()) == []


def test_data_difference_raises_an_alarm_and_fails_readiness_even_after_a_restart(cluster, monitor):
    monitor.observe(finished_comparison(DIFFERENT))
    restarted = build_monitor(cluster)
    assert alarms(restarted) == ["data_differs"]
    assert [(proof.holds, "voucher" in proof.text) for proof in restarted.proofs()] == [(False, True)]


@pytest.mark.parametrize(
    ("state", "lasts"),
    [
        (lambda: finished_comparison(), True),
        (lambda: finished_comparison(UNREADABLE), True),
        (lambda: finished_comparison(TableResult("voucher", unsettled=1)), True),
        (lambda: finished_comparison(DIFFERENT, repaired={"tables": ["voucher"]}), True),
        (lambda: finished_comparison(UNREADABLE, repaired={"tables": ["voucher"]}), False),
        (lambda: finished_comparison(EQUAL), False),
        (lambda: finished_comparison(TableResult("room")), False),
    ],
)
def test_data_difference_is_reported_until_it_is_repaired_or_a_comparison_finds_none(monitor, state, lasts):
    monitor.observe(finished_comparison(DIFFERENT))
    monitor.observe(state())
    assert alarms(monitor) == (["data_differs"] if lasts else [])


def test_older_comparison_report_is_ignored(monitor):
    older = finished_comparison(DIFFERENT)
    monitor.observe(finished_comparison(EQUAL))
    monitor.observe(older)
    assert alarms(monitor) == []


def test_peers_comparison_findings_are_adopted_only_if_they_are_newer(monitor, tmp_path):
    other = build_monitor(build_cluster(tmp_path / "other", "active"))
    monitor.observe(finished_comparison(DIFFERENT))
    other.merge(monitor.findings)
    assert alarms(other) == ["data_differs"]
    other.observe(finished_comparison(EQUAL))
    other.merge(monitor.findings)
    monitor.merge(other.findings)
    assert alarms(monitor) == alarms(other) == []


def test_known_data_differences_are_cleared_when_a_gateway_rejoins(cluster, monitor):
    monitor.observe(finished_comparison(DIFFERENT))
    node = cluster.nodes.pop()
    monitor.maintain()
    cluster.nodes.append(node)
    assert alarms(build_monitor(cluster)) == []


def test_comparisons_that_keep_failing_are_retried_hourly_and_become_an_alarm(monitor):
    for state in (finished_comparison(), finished_comparison(UNREADABLE), finished_comparison()):
        assert alarms(monitor) == []
        monitor.observe(state)
    assert alarms(monitor) == ["data_unverified"]
    assert due_after(monitor, RETRY_INTERVAL_S + 60)
    monitor.observe(finished_comparison(EQUAL))
    assert alarms(monitor) == []


def test_data_is_compared_soon_after_cluster_creation_and_then_daily_despite_restarts(cluster, monitor):
    assert not due_after(monitor, START_DELAY_S - 1)
    assert due_after(monitor, START_DELAY_S + 1)
    monitor.observe(finished_comparison(EQUAL))
    for agent in (monitor, build_monitor(cluster)):
        assert not due_after(agent, COMPARE_INTERVAL_S - 600)
        assert due_after(agent, COMPARE_INTERVAL_S + 600)
    assert not monitor.is_due(False, boot_time_s() + 2 * COMPARE_INTERVAL_S)


@pytest.mark.parametrize(("hours_left", "due"), [(-1, True), (5, False), (24 * 365, True)])
def test_reboot_or_clock_step_does_not_postpone_the_comparison(cluster, monitor, hours_left, due):
    monitor.observe(finished_comparison(EQUAL))
    path = cluster.state_dir / differences.FILE_NAME
    saved = json.loads(path.read_text())
    saved["due"] |= {"boot_id": "former", "wall": (datetime.now(UTC) + timedelta(hours=hours_left)).isoformat()}
    path.write_text(json.dumps(saved))
    assert due_after(build_monitor(cluster), START_DELAY_S + 1) == due


def test_known_data_difference_triggers_one_new_comparison_after_a_resync(monitor):
    monitor.observe(finished_comparison(DIFFERENT) | {"ended_s": boot_time_s() - 1})
    assert due_after(monitor, RECHECK_DELAY_S + 1)
    monitor.record_comparison_start(boot_time_s() + RECHECK_DELAY_S + 1)
    assert not monitor.is_due(True, boot_time_s() + START_DELAY_S + 1)


def test_corrupt_state_file_makes_the_comparison_due(cluster):
    (cluster.state_dir / differences.FILE_NAME).write_text('{"findings": 5')
    assert due_after(build_monitor(cluster), START_DELAY_S + 1)


OLD = {"public.room": "local column"}
NEW = {"public.room": "shared column"}


@pytest.mark.parametrize(
    ("steps", "is_due"),
    [
        pytest.param([(OLD, OLD), (NEW, OLD), (NEW, NEW)], True, id="passive first"),
        pytest.param([(OLD, OLD), (NEW, NEW)], True, id="both at once"),
        pytest.param([(NEW, NEW), (NEW, OLD), (NEW, NEW)], True, id="only the active one, and back"),
        pytest.param([(OLD, OLD), (NEW, OLD)], False, id="half done"),
        pytest.param([(OLD, OLD), (OLD | {"public.spa": ""}, OLD | {"public.spa": ""})], False, id="new table"),
    ],
)
def test_changed_declaration_is_compared_once_when_both_gateways_have_it(cluster, steps, is_due):
    for own, peer in steps:
        monitor = build_monitor(cluster)  # each firmware restarts the agent
        monitor.observe_scopes(own, peer, boot_time_s())
    assert due_after(monitor, RECHECK_DELAY_S + 1) == is_due
    monitor.record_comparison_start(boot_time_s() + RECHECK_DELAY_S + 1)
    assert not due_after(monitor, RECHECK_DELAY_S + 1)


def test_first_start_after_a_version_that_saved_no_declarations_compares_once(cluster):
    build_monitor(cluster).observe(finished_comparison(EQUAL))
    path = cluster.state_dir / differences.FILE_NAME
    saved = json.loads(path.read_text())
    path.write_text(json.dumps({key: saved[key] for key in ("findings", "due")}))
    for is_due in (True, False):
        monitor = build_monitor(cluster)
        monitor.observe_scopes(NEW, NEW, boot_time_s())
        assert due_after(monitor, RECHECK_DELAY_S + 1) == is_due
        monitor.record_comparison_start(boot_time_s() + RECHECK_DELAY_S + 1)
