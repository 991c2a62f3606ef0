"""``flask cluster setup`` on a fake machine."""

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import pytest
from click.testing import Result
from sqlalchemy import Column, Integer, MetaData, Table

from flask_hsmx_cluster.core.store.store import FILE_NAME, NodeStore
from flask_hsmx_cluster.errors import Finding
from flask_hsmx_cluster.installation import checks, links, processes, setup
from flask_hsmx_cluster.interfaces.other_managers.detection import OtherNetworkManager
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from tests.web.examples import set_join_preview
from tests.web.real_agent import create_cluster, form_pair
from tests.web.replies import CODE, make_unready_status, proof

from . import fake_machine
from .fake_machine import FakeMachine, make_machine

SYNC = "--sync 192.168.254.1/30@sync0"
CREATE = f"{SYNC} --virtual-ip 10.0.0.100/24@lan0"
JOIN = f"{SYNC} --join 192.168.254.2"
OWN_FILE = "etc/network/interfaces.d/cluster-sync0"


@pytest.fixture
def gateway(tmp_path: Path) -> Iterator[FakeMachine]:
    with make_machine(tmp_path) as machine:
        yield machine


def require_success(result: Result) -> Result:
    assert result.exit_code == 0, (result.output, result.exception)
    return result


def assert_refused(gateway: FakeMachine, options: str, reason: str) -> None:
    gateway.changes.clear()
    result = gateway.setup(f"{options} --yes", CODE)
    assert reason in result.output
    assert (result.exit_code, gateway.changes) == (1, [])


@pytest.mark.slow
def test_first_gateway_is_installed_and_creates_the_cluster(gateway: FakeMachine) -> None:
    result = require_success(gateway.setup(CREATE, "y\n"))
    assert result.output.index("Restart firmware.service") < result.output.index("Go ahead?")
    assert "[6/6] Check" in result.output
    assert f"Pairing code: {CODE}" in result.output
    assert (
        "auto sync0\niface sync0 inet static\n    address 192.168.254.1/30\n" in (gateway.root / OWN_FILE).read_text()
    )
    assert gateway.changes[-3:] == ["systemctl restart postgresql", "systemctl restart firmware.service", "create"]
    assert gateway.formed_with["virtual_ips"][0]["address"] == "10.0.0.100/24"


@pytest.mark.slow
@pytest.mark.parametrize("options", [CREATE, JOIN], ids=["create", "join"])
def test_a_run_that_is_interrupted_at_any_moment_is_completed_by_the_next(tmp_path: Path, options: str) -> None:
    with make_machine(tmp_path / "0") as whole:
        require_success(whole.setup(f"{options} --yes", CODE))
    assert whole.moments > 20
    for moment in range(1, whole.moments + 1):
        with make_machine(tmp_path / str(moment)) as gateway:
            gateway.interrupt_at = moment
            interrupted = gateway.setup(f"{options} --yes", CODE)
            assert interrupted.exit_code == 1
            assert "The same command continues" in interrupted.output
            result = require_success(gateway.setup(f"{options} --yes", CODE))
            assert ("Pairing code:" in result.output) == (options == CREATE)
            assert gateway.describe() == whole.describe(), moment


@pytest.mark.slow
@pytest.mark.parametrize(("options", "typed"), [(CREATE, "n\n"), (CREATE, ""), (f"{JOIN} --dry-run", "y\n")])
def test_nothing_is_changed_until_the_plan_is_accepted(gateway: FakeMachine, options: str, typed: str) -> None:
    assert "Give sync0 the address 192.168.254.1/30" in gateway.setup(options, typed).output
    assert gateway.changes == []


@pytest.mark.parametrize("sync", ["--sync 192.168.254.1 255.255.255.252@sync0", "--sync=192.168.254.1/30 @sync0"])
def test_an_address_may_be_typed_with_spaces(gateway: FakeMachine, sync: str) -> None:
    plan = require_success(gateway.setup(f"{CREATE.replace(SYNC, sync)} --dry-run")).output
    assert "Give sync0 the address 192.168.254.1/30" in plan


def test_the_web_server_is_asked_where_the_line_for_nginx_listens(gateway: FakeMachine) -> None:
    with mock.patch.object(checks, "check_peer_endpoint", return_value=[]) as check:
        require_success(gateway.setup(f"{CREATE} --dry-run"))
        gateway.add_address("sync0", "192.168.254.1/30")
        require_success(gateway.setup(f"{CREATE} --dry-run"))
    assert [call.kwargs["via"] for call in check.call_args_list] == [checks.STAND_IN_ADDRESS, "192.168.254.1"]


def test_a_second_virtual_ip_is_asked_for(gateway: FakeMachine) -> None:
    typed = "n\n10.0.0.100/24@lan0\ny\n10.0.0.101/24@lan0\n"
    plan = require_success(gateway.setup("--sync 192.168.254.1/30@sync0 --dry-run", typed)).output
    assert "Serve the virtual IP 10.0.0.100/24" in plan
    assert "Serve the virtual IP 10.0.0.101/24" in plan


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answers", "role"),
    [
        (["192.168.254.1", "192.168.254.1/30@sync0", "n", "10.0.0.100/24@lan0", "", "y"], "active"),
        (["192.168.254.1/30@sync0", "y", "192.168.254.2", "y", "a typo", CODE], "passive"),
    ],
)
def test_missing_values_are_asked_for_until_they_are_well_formed(
    gateway: FakeMachine, answers: list[str], role: str
) -> None:
    require_success(gateway.setup("", "\n".join(answers) + "\n"))
    assert gateway.agent.role == role


@pytest.mark.parametrize(
    "options",
    [
        f"{SYNC} --yes",
        f"{CREATE} --json",
        f"{CREATE} --join 192.168.254.2",
        f"{JOIN} --yes",
        f"{CREATE} --sync 172.31.0.1/30@back0",
        f"{JOIN} --join 10.0.0.2",
    ],
)
def test_missing_or_contradictory_options_are_a_usage_error(gateway: FakeMachine, options: str) -> None:
    assert (gateway.setup(options).exit_code, gateway.changes) == (2, [])


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (CREATE.replace("sync0", "eth9"), "no interface eth9"),
        (CREATE.replace("lan0", "eth9"), "eth9"),
        (CREATE.replace("sync0", "lan0"), "also the interface of a virtual IP"),
        (CREATE.replace("192.168.254.1", "10.0.0.9"), "overlaps 10.0.0.1/24 on lan0"),
        (f"{CREATE} --backup 172.31.0.1/30@sync0", "both on sync0"),
        (f"{JOIN} --backup 192.168.254.5/24@back0", "overlaps 192.168.254.1/30 on sync0"),
        (f"{SYNC} --join 192.168.254.1", "own address"),
        (f"{SYNC} --join 192.168.254.3", "no host's address"),
        (f"{SYNC} --join 10.0.0.0", "no host's address"),
        (f"{SYNC} --join 192.168.245.2", "no route to 192.168.245.2"),
        (CREATE.replace("/30", "/32"), "no room for the other gateway"),
        (CREATE.replace("/24", "/2"), "covers much of the internet"),
        (CREATE.replace("/30", "/3"), "covers much of the internet"),
        (f"{JOIN} --backup fd00::1/128@back0", "no room for the other gateway"),
    ],
)
def test_wrong_options_are_refused_before_any_change(gateway: FakeMachine, options: str, reason: str) -> None:
    assert_refused(gateway, options, reason)


USES: dict[str, Callable[[FakeMachine], object]] = {
    "has the address 172.16.0.1/24": lambda gateway: gateway.add_address("sync0", "172.16.0.1/24"),
    "belongs to the bond or bridge br0": lambda gateway: gateway.devices["sync0"].update(master="br0"),
    "carries vlan7": lambda gateway: gateway.add_device("vlan7", link="sync0"),
    "bond configures sync0": lambda gateway: gateway.write("etc/network/interfaces.d/bond", " bond-slaves a sync0\n"),
    "vlan configures sync0": lambda gateway: gateway.write("etc/network/interfaces.d/vlan", "auto sync0.7\n"),
    "old configures 192.168.254.1": lambda gateway: gateway.write(
        "etc/network/interfaces.d/old", "iface back0 inet static\n address 192.168.254.1/30\n"
    ),
    "does not read network settings": lambda gateway: gateway.write("etc/network/interfaces", "auto lo\n"),
}


@pytest.mark.parametrize("leftover", [False, True])
@pytest.mark.parametrize("reason", USES)
def test_an_interface_in_use_is_refused_even_if_an_earlier_run_left_its_file(
    gateway: FakeMachine, reason: str, leftover: bool
) -> None:
    if leftover:
        gateway.interrupt_at = 2
        gateway.setup(f"{CREATE} --yes")
        assert (gateway.root / OWN_FILE).exists()
    USES[reason](gateway)
    assert_refused(gateway, CREATE, reason)


def test_an_interface_of_another_network_manager_is_refused(
    gateway: FakeMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    managers = [OtherNetworkManager("NetworkManager", managed=("sync0",))]
    monkeypatch.setattr(links, "find_other_network_managers", lambda *_arguments: managers)
    assert_refused(gateway, CREATE, "NetworkManager manages sync0")


@pytest.mark.slow
def test_similar_names_comments_and_link_local_addresses_are_no_use(gateway: FakeMachine) -> None:
    gateway.add_address("sync0", "fe80::1/64")
    gateway.write("etc/network/interfaces.d/other", "# sync0\nauto sync01 async0\n address 192.168.254.13/30\n")
    require_success(gateway.setup(f"{CREATE} --yes"))


def test_an_address_from_other_network_settings_is_kept(gateway: FakeMachine) -> None:
    gateway.add_address("sync0", "192.168.254.1/30")
    gateway.devices["sync0"]["flags"] = ["UP"]
    assert "must set it at each boot" in require_success(gateway.setup(f"{CREATE} --yes")).output
    assert not (gateway.root / OWN_FILE).exists()


@pytest.mark.parametrize(("route", "warnings"), [("172.20.0.0/16", []), ("default", ["join_routed"])])
def test_a_routed_link_is_accepted(gateway: FakeMachine, route: str, warnings: list[str]) -> None:
    gateway.add_address("sync0", "192.168.254.1/32")
    gateway.route = route
    result = require_success(gateway.setup("--sync 192.168.254.1/32@sync0 --join 172.20.0.2 --dry-run --json"))
    assert [finding["key"] for finding in json.loads(result.stdout)["findings"]] == warnings


def test_the_plan_begins_with_what_the_check_finds_and_no_step_mends(gateway: FakeMachine) -> None:
    gateway.findings = {
        "packages": [Finding("polkit", "The rule is missing.", checks.INSTALL)],
        "firmware": [Finding("web_owns_code", "It can change app.py.", "", blocking=False)],
        "database": [Finding("data_unshared", "Not replicated.", "", blocking=False), Finding("database_role", "", "")],
    }
    lines = require_success(gateway.setup(f"{CREATE} --dry-run")).output.splitlines()
    assert lines[:3] == ["The plan:", "  ! Not replicated.", "  ! It can change app.py."]
    assert lines[3].startswith("  Network")
    gateway.findings["packages"] = [Finding("program", "rsync is not installed.", "apt-get install rsync")]
    assert_refused(gateway, CREATE, "rsync is not installed.")


@pytest.mark.parametrize(
    ("text", "encoding", "warns"),
    [
        ("A=1\nB=2", "utf-8-sig", True),
        ("A=1\nB=2", "utf-16", True),
        ("# A=1\nB=2", "utf-8-sig", False),
        ("A=1\nB=2", "utf-8", False),
    ],
)
def test_a_variable_behind_a_byte_order_mark_is_warned_of(
    gateway: FakeMachine, tmp_path: Path, text: str, encoding: str, warns: bool
) -> None:
    (file := tmp_path / "variables").write_text(text, encoding)
    result = require_success(gateway.setup(f"{CREATE} --dry-run --environment-file {file}"))
    assert (f"{file} begins with a byte order mark, which hides its variable A," in result.output) == warns


def test_the_packages_own_conntrackd_is_disabled(gateway: FakeMachine) -> None:
    gateway.conntrackd = "enabled"
    assert "Stop and disable conntrackd.service" in require_success(gateway.setup(f"{CREATE} --yes")).output
    assert gateway.conntrackd == "disabled"


def test_only_root_may_run_it(gateway: FakeMachine) -> None:
    with mock.patch.object(os, "geteuid", lambda: 1000):
        assert_refused(gateway, CREATE, "Only root")


@pytest.mark.slow
@pytest.mark.parametrize("options", [CREATE, JOIN])
def test_a_member_whose_agent_is_stopped_is_left_alone(gateway: FakeMachine, options: str) -> None:
    NodeStore(gateway.root / FILE_NAME).close()
    with mock.patch.object(NodeStore, "keys", return_value=("key",)):
        assert_refused(gateway, options, "is in a cluster, but its agent does not answer")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("paired", "options", "reason"),
    [
        (False, JOIN, "192.168.254.2 is not known as its other gateway"),
        (True, f"{SYNC} --join 192.168.7.7", "192.168.7.7 is not known as its other gateway"),
        (True, CREATE.replace("100", "101"), "another virtual IP"),
        (True, JOIN.replace("sync0", "back0"), "another sync link"),
    ],
)
def test_a_member_refuses_options_of_another_cluster(
    gateway: FakeMachine, paired: bool, options: str, reason: str
) -> None:
    gateway.start_agent()
    gateway.use_agent(form_pair if paired else create_cluster)
    assert_refused(gateway, options, reason)


@pytest.mark.slow
@pytest.mark.parametrize("options", [CREATE, JOIN, f"{SYNC} --join 10.0.0.2"])
def test_a_formed_pair_is_only_checked(gateway: FakeMachine, options: str) -> None:
    gateway.start_agent()
    gateway.use_agent(form_pair)
    assert "in a cluster with gateway-b already" in require_success(gateway.setup(f"{options} --yes")).output
    assert gateway.changes == []


def test_the_second_gateways_command_keeps_the_options_and_names_no_address_for_it(gateway: FakeMachine) -> None:
    gateway.write("etc/ppp/peers/provider", "")
    gateway.write("app.env", "")
    more = f"--environment-file {gateway.root}/app.env --pppoe"
    result = require_success(gateway.setup(f"{CREATE} --backup 172.31.0.1/30@back0 {more} --yes --json"))
    pairing = json.loads(result.stdout)["pairing"]
    assert pairing["code"] == CODE
    assert pairing["command"] == (
        f"flask cluster setup --sync ADDRESS/30@sync0 --backup ADDRESS/30@back0 --join 192.168.254.1 {more}"
    )


@pytest.mark.slow
@pytest.mark.parametrize(("answer", "joins"), [("n", False), ("", False), ("y", True)])
def test_a_gateway_with_more_rows_asks_again_before_it_joins(gateway: FakeMachine, answer: str, joins: bool) -> None:
    set_join_preview(gateway.agent, warned=True)
    assert "It has more rows." in gateway.setup(JOIN, f"y\n{CODE}\n{answer}\n").output
    assert ("join" in gateway.changes) == joins


def test_a_late_copy_is_no_warning_once_it_is_complete(gateway: FakeMachine, monkeypatch: pytest.MonkeyPatch) -> None:
    late = Finding("not_following", "Nothing is replicated yet.", "", blocking=False)
    joined = fake_machine.make_joined() | {"findings": [late.as_dict()]}
    monkeypatch.setattr(fake_machine, "make_joined", lambda: joined)
    assert "replicated yet" not in require_success(gateway.setup(f"{JOIN} --yes", CODE)).output


def test_an_unattended_gateway_with_more_rows_joins_only_on_request_and_reports_it(gateway: FakeMachine) -> None:
    set_join_preview(gateway.agent, warned=True)
    refused = gateway.setup(f"{JOIN} --yes --json", CODE)
    assert json.loads(refused.stdout)["error"]["findings"][0]["key"] == "joiner_has_more"
    assert (refused.exit_code, gateway.formed_with) == (1, None)
    joined = require_success(gateway.setup(f"{JOIN} --yes --json --replace-data", CODE))
    assert [finding["key"] for finding in json.loads(joined.stdout)["findings"]] == ["joiner_has_more"]


def test_a_web_app_that_does_not_answer_stops_the_setup_before_forming(
    gateway: FakeMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(setup, "ANSWER_TIMEOUT_S", 0)
    monkeypatch.setattr(setup, "list_processes", lambda _uid: [])
    result = gateway.setup(f"{CREATE} --yes")
    assert "stopped at the step Web app" in result.output
    assert (result.exit_code, gateway.formed_with) == (1, None)


def test_a_pair_that_does_not_become_ready_is_a_failure(gateway: FakeMachine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(setup, "READY_TIMEOUT_S", 0)
    gateway.readiness = make_unready_status(proof("data", "Data", "failed", "The copy has failed."))
    result = gateway.setup(f"{JOIN} --yes", CODE)
    assert "The copy has failed." in result.output
    assert "are a pair" not in result.output
    assert result.exit_code == 1


@pytest.mark.parametrize(
    ("group", "service"),
    [
        ("/system.slice/firmware.service", "firmware.service"),
        ("/system.slice/system-web.slice/web@1.service/worker", "web@1.service"),
        ("/user.slice/user-7.slice/user@7.service/app.slice/mine.service", ""),
    ],
)
def test_a_process_is_listed_with_its_system_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, group: str, service: str
) -> None:
    monkeypatch.setattr(processes, "PROC", tmp_path)
    (tmp_path / "5").mkdir()
    (tmp_path / "5/status").write_text("Name:\tweb\nUid:\t7 7 7 7\nGid:\t8 8 8 8\nGroups:\t9\n")
    (tmp_path / "5/cgroup").write_text(f"0::{group}\n")
    assert list(processes.list_processes(7)) == [processes.Process(5, "web", frozenset({8, 9}), service, 7)]
    assert list(processes.list_processes(8)) == []


@pytest.fixture
def with_uploads(tmp_path: Path) -> Iterator[FakeMachine]:
    tmp_path.chmod(0o700)
    files = [{"name": "uploads", "path": str(tmp_path / "site/uploads")}]
    with make_machine(tmp_path / "machine", HSMX_CLUSTER_FILES=files) as machine:
        yield machine


def test_shared_directories_are_opened_as_planned_before_the_agent_starts(
    with_uploads: FakeMachine, tmp_path: Path
) -> None:
    plan = require_success(with_uploads.setup(CREATE, "y\n")).output.partition("Go ahead?")[0]
    before_start = with_uploads.changes[: with_uploads.changes.index("systemctl start hsmx-cluster-agent.service")]
    command = f"installation.file_access {tmp_path}/site/uploads --agent=hsmx-cluster --app="
    assert command in plan
    assert any(command in change for change in before_start)


def test_setup_goes_on_if_the_file_system_has_no_acls(with_uploads: FakeMachine) -> None:
    with_uploads.has_acls = False
    assert "in another way" in require_success(with_uploads.setup(f"{CREATE} --yes")).output


def test_the_plan_lists_what_is_local_only_by_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "portal").mkdir()
    (tmp_path / "portal/licence.txt").touch()
    metadata = MetaData()
    for name in ("license_plates", "voucher"):
        Table(name, metadata, Column("id", Integer, primary_key=True))
    monkeypatch.setattr(fake_machine, "SCOPE", read_sharing_declarations(metadata).scope.to_json())
    with make_machine(
        tmp_path / "root", HSMX_CLUSTER_FILES=[{"name": "portal", "path": f"{tmp_path}/portal"}]
    ) as gateway:
        plan = require_success(gateway.setup(f"{CREATE} --dry-run")).output
    assert 'cluster.scope("license_plates", "shared")' in plan
    assert f"{tmp_path}/portal/licence.txt" in plan
    assert "voucher" not in plan
