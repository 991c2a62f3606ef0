"""What the passive gateway proves of its services, hooks and checks."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.services import startable
from flask_hsmx_cluster.services.config import Service, ServicesConfig
from flask_hsmx_cluster.services.health_checks import Checks
from flask_hsmx_cluster.services.hooks import Hooks, Runner
from flask_hsmx_cluster.services.interface import Participant, Transition
from flask_hsmx_cluster.services.managed_services import FirmwareServices
from flask_hsmx_cluster.services.worker_api import APP_NOT_LOADED
from tests.support.waiting import within
from tests.unit.gateways import World

from .fakes import create_manager


def get_proofs_and_alarms(participant: Participant) -> tuple[list[bool], list[str]]:
    status = participant.status()
    return [proof["holds"] for proof in status["proofs"]], [alarm["key"] for alarm in status["alarms"]]


@pytest.mark.parametrize(("kind", "alarm"), [("services", "service_x"), ("hooks", "hooks_command")])
def test_readiness_proof_fails_while_a_services_program_is_missing(tmp_path: Path, kind: str, alarm: str) -> None:
    program = tmp_path / "program"
    participant: Participant = FirmwareServices() if kind == "services" else Hooks(Transition(), Runner())
    participant.configure(
        {
            "owner": str(tmp_path),
            "services": [{"name": "x", "run": ["/usr/bin/env", "A=b", str(program)]}],
            "hooks": [{"name": "x", "step": "after_active", "command": [str(program)]}],
        }
    )
    assert participant.status()["proofs"][0]["observed_at"] is None
    participant.tick(100.0)
    assert get_proofs_and_alarms(participant) == ([False], [alarm])
    shutil.copy("/bin/true", program)
    participant.tick(110.0)
    assert get_proofs_and_alarms(participant) == ([True], [])
    assert participant.status()["proofs"][0]["observed_at"] == 110.0


def test_script_without_its_interpreter_cannot_be_started(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("#!/opt/gone/python\n")
    script.chmod(0o755)
    assert startable.find_program_problem([str(script)]) == "/opt/gone/python is missing or not executable."


@pytest.mark.parametrize(
    ("state", "program", "obstacle"),
    [
        ("loaded", "/bin/true", ""),
        ("masked", "/bin/true", "systemd reports the unit x.service as masked."),
        ("loaded", "/usr/sbin/gone", "/usr/sbin/gone is missing or not executable."),
    ],
)
def test_systemd_unit_is_startable_only_if_loaded_and_its_program_exists(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str, program: str, obstacle: str
) -> None:
    start = f"ExecStart={{ path={program} ; argv[]={program} ; ignore_errors=no ; start_time=[n/a] }}"
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(f"#!/bin/sh\necho '{start}\nRootDirectory=\nLoadState={state}'\n")
    systemctl.chmod(0o755)
    monkeypatch.setattr(startable, "SYSTEMCTL", str(systemctl))
    assert startable.find_unit_problem("x.service", 60.0) == obstacle


@pytest.mark.parametrize(
    ("uid", "state", "allowed"),
    [(999, "not-found", False), (999, "masked", False), (999, "loaded", True), (0, "masked", True)],
)
def test_systemd_unit_needs_polkitd_unless_the_agent_is_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, uid: int, state: str, allowed: bool
) -> None:
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(
        f"#!/bin/sh\necho LoadState=loaded\n[ \"$4\" != polkit.service ] || echo '\nLoadState={state}'\n"
    )
    systemctl.chmod(0o755)
    monkeypatch.setattr(startable, "SYSTEMCTL", str(systemctl))
    monkeypatch.setattr(startable.os, "geteuid", lambda: uid)
    assert ("polkitd" not in startable.find_unit_problem("x.service", 60.0)) is allowed


def test_crashed_service_raises_no_alarm_once_the_gateway_is_passive(tmp_path: Path) -> None:
    services = FirmwareServices()
    services.configure({"owner": str(tmp_path), "services": [{"name": "x", "run": ["/bin/false"]}]})
    services.after_active()

    def has_alarm() -> bool:
        services.tick(boot_time_s())
        return bool(services.status()["alarms"])

    assert within(5, has_alarm)
    services.after_passive()
    services.tick(boot_time_s())
    assert get_proofs_and_alarms(services) == ([True], [])


@pytest.mark.own_process
def test_only_checks_that_can_cause_a_failover_have_a_readiness_proof(tmp_path: Path) -> None:
    checks = Checks(Runner())
    declared = [{"name": str(moves), "command": ["/bin/false"], "moves_role": moves} for moves in (True, False)]
    checks.configure({"owner": str(tmp_path), "checks": declared})
    assert within(5, lambda: get_proofs_and_alarms(checks) == ([False], ["check_True", "check_False"]))
    checks.configure({})


def test_stalled_services_worker_makes_readiness_results_stale_and_raises_an_alarm(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    declared = ServicesConfig(services=(Service("x", run=("/bin/true",)),))
    manager, worker = create_manager(world, services=declared.to_json(), conntrack="")
    reply: dict[str, Any] = {"stage": "after_passive", "ticked_at": boot_time_s() - 60, "participants": {}}
    monkeypatch.setattr(worker, "send", lambda *_verb, **_arguments: reply)
    monkeypatch.setattr(manager._cluster, "role", lambda: "passive")
    manager.set_up(notify_heartbeat=False)
    assert [proof.holds for proof in manager.proofs()] == [False]
    manager.poll()
    assert [proof.observed_at for proof in manager.proofs()] == [reply["ticked_at"]]
    assert [alarm.key for alarm in manager.alarms()] == ["services_stalled"]


@pytest.mark.parametrize(("age_s", "reported"), [(0, 1), (60, 0)])
def test_spare_reports_no_guest_check_of_a_stalled_worker(
    world: World, monkeypatch: pytest.MonkeyPatch, age_s: int, reported: int
) -> None:
    manager, _worker = create_manager(world, conntrack="")
    monkeypatch.setattr("flask_hsmx_cluster.services.manager.boot_time_s", lambda: 100.0)
    manager._report |= {"ticked_at": 100.0 - age_s, "participants": {"guest_checks": {"checks": [{"active": False}]}}}
    assert len(manager._get_guest_check_results()) == reported


def test_cluster_without_services_has_no_readiness_check_for_services(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    manager, _worker = create_manager(world, conntrack="")
    monkeypatch.setattr(manager._cluster, "role", lambda: "passive")
    manager.set_up(notify_heartbeat=False)
    assert manager.proofs() == []


def test_release_excuses_checks_and_an_unloaded_app_but_no_missing_program(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    declared = ServicesConfig(services=(Service("x", run=("/bin/true",)),))
    manager, worker = create_manager(world, services=declared.to_json(), conntrack="")
    excused = [("check_licence", "It fails."), ("guests_portal", "It fails."), ("hooks", APP_NOT_LOADED)]
    others = [("service_x", "It is not installed."), ("hooks", "Its program is missing.")]
    proofs = [{"key": key, "subject": key, "text": text} for key, text in excused + others]
    reply = {"stage": "after_passive", "ticked_at": boot_time_s(), "participants": {"any": {"proofs": proofs}}}
    monkeypatch.setattr(worker, "send", lambda *_verb, **_arguments: reply)
    monkeypatch.setattr(manager._cluster, "role", lambda: "passive")
    manager.set_up(notify_heartbeat=False)
    manager.poll()
    assert [(proof.key, proof.text) for proof in manager.proofs() if proof.is_excused_for_release] == excused
    assert {proof.key for proof in manager.proofs() if proof.is_excused_by_restart} == {"service_x", "hooks"}
