"""The rules of the test suite itself."""

import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from flask_hsmx_cluster.features import FEATURES

TESTS = Path(__file__).parents[1]
#: For each feature, a test with real gateways or servers, by the beginning of its id.
FEATURE_TESTS = {
    "settings": "lab/test_forming.py::test_settings_saved_on_either_gateway",
    "replication": "lab/test_data.py::test_rows_written_on_the_active_gateway",
    "replication.verify": "replication/test_verify.py",
    "backup": "replication/test_backup.py::test_restore_brings_shared_rows_back",
    "replication.definitions": "replication/test_definitions.py",
    "replication.migration": "lab/test_migrations.py::test_migrate_command",
    "quarantine": "lab/test_data.py::test_writes_during_a_split_brain",
    "services": "lab/test_services.py::test_services_run_in_order",
    "files": "lab/test_files.py::test_changed_files",
    "archives": "lab/test_files.py::test_archived_files",
    "sharing": "lab/test_sharing.py",
    "firewall": "lab/test_manual.py::test_joining_needs_open_ports",
    "interfaces": "lab/test_interfaces.py",
    "network": "lab/test_shared_networks.py::test_shared_networks_move",
    "dhcp": "lab/test_dhcp_uplink.py::test_the_lease_follows_the_role",
    "uplink": "lab/test_uplink.py",
    "pppoe": "lab/test_pppoe.py",
    "notify": "lab/test_notifications.py",
    "renewal": "lab/test_manual.py::test_a_renewal",
    "arbiter": "lab/test_arbiter.py",
    "membership": "lab/test_replace.py::test_new_machine",
    "history": "lab/test_history.py",
    "rehearsal": "lab/test_rehearsal.py",
    "status": "lab/test_manual.py::test_both_ends_of_the_sync_link",
}
#: The same for what the README promises beyond the features.
PROMISE_TESTS = {
    "a takeover after a loss of power": "lab/test_cluster.py::test_powering_off_the_active_gateway",
    "a takeover after a pulled cable": "lab/test_cable_pulls.py",
    "guests keep their connections": "lab/test_conntrack.py::test_open_connections_survive",
    "a failover on request loses no packet": "lab/test_drain.py::test_planned_failover_loses_no_packet",
    "the cluster of the HSMX gateway": "lab/test_manual.py::test_two_gateways_form_a_pair",
    "the demo": "browser/test_click_through.py",
    "a simulated pair behaves like a real one": "lab/test_contract.py",
    "setup pairs two gateways": "machines/test_existing_app.py",
    "Getting started builds a hotel": "machines/test_installation.py::test_getting_started",
    "the upgrade from the last release": "lab/test_upgrade.py",
    "one command installs a release": "machines/test_releases.py",
    "the released schemas": "replication/test_released_schema.py",
    "the released backups": "replication/test_backup.py::test_backup_of_a_released_version",
}
#: The same for each way to lose data.
DATA_LOSS_TESTS = {
    "a power-off": "lab/test_data.py::test_power_off_under_load",
    "a disk that loses its cache": "lab/test_power_cuts.py",
    "a failover on request": "lab/test_data.py::test_handover_under_write_load",
    "a split-brain": "lab/test_data.py::test_writes_during_a_split_brain",
    "a crash of PostgreSQL": "lab/test_data_faults.py::test_the_pair_recovers_when_postgresql_is_killed",
    "a full disk": "lab/test_data_faults.py::test_a_gateway_that_is_behind",
    "the older data boots first": "lab/test_newest_data.py::test_gateway_that_failed_last",
    "a takeover while behind": "lab/test_newest_data.py::test_gateway_that_is_behind",
    "an emptied database": "lab/test_database_replaced.py",
    "a reverted database": "replication/test_timelines.py::test_database_reverted",
    "a restored snapshot": "replication/test_snapshots.py::test_restored_snapshot",
    "a cloned disk": "lab/test_clones.py::test_a_cloned_disk",
    "reset settings": "lab/test_data_settings.py",
    "an altered stream": "lab/test_data_streams.py",
    "a migration in the wrong order": "lab/test_migrations.py::test_migrating_the_active_gateway_first",
    "local data that is shared": "replication/test_preservation.py::test_every_value",
    "a release that shares more": "replication/test_sharing.py::test_differing_data_stays_local",
    "a new table without a model": "replication/test_sharing.py::test_new_table_with_rows",
    "deleted files": "lab/test_files.py::test_mass_deletions",
    "an upload during a handover": "lab/test_newest_data.py::test_confirmed_uploads",
    "an installer on the spare": "lab/test_newest_data.py::test_installer_in_maintenance",
}


def find(pattern: str, *folders: str) -> list[str]:
    """Return the files of some stages that match a pattern."""
    paths = (path for folder in folders for path in (TESTS / folder).rglob("*.py"))
    return [str(path.relative_to(TESTS)) for path in paths if re.search(pattern, path.read_text(), re.MULTILINE)]


@pytest.mark.slow
def test_continuous_integration_has_each_feature_each_promise_and_each_way_to_lose_data() -> None:
    assert set(FEATURE_TESTS) == set(FEATURES), "Give each feature a line in FEATURE_TESTS, with a test of the lab."
    wanted = FEATURE_TESTS | PROMISE_TESTS | DATA_LOSS_TESTS
    if not find_spec("playwright"):  # only the long stages install it
        del wanted["the demo"]
    files = sorted({test.partition("::")[0] for test in wanted.values()})
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--assert=plain", "-m", "not thorough", *files]
    listed = subprocess.run(command, cwd=TESTS, capture_output=True, text=True)
    assert listed.returncode == 0, listed.stdout + listed.stderr
    assert {subject: test for subject, test in wanted.items() if test not in listed.stdout} == {}


def test_no_helper_is_imported_from_a_test_module() -> None:
    assert find(r"^\s*(from|import) [\w.]*\btest_\w+", ".") == []


def test_no_unit_or_web_test_is_left_out_of_continuous_integration() -> None:
    assert find(r"mark\.thorough|first_and_thorough\(", "unit", "web") == []


def test_each_unit_and_web_file_keeps_a_quick_test() -> None:
    texts = {file: (TESTS / file).read_text() for file in find(r"^@pytest\.mark\.slow", "unit", "web")}
    assert [
        file for file, text in texts.items() if text.count("\n@pytest.mark.slow") >= text.count("\ndef test_")
    ] == []
    assert find(r"^pytestmark.*\bslow", "unit", "web") == []
