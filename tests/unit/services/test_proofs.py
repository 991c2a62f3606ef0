"""What the passive gateway proves of its services, hooks and checks."""

from __future__ import annotations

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
from tests.support.waiting import within
from tests.unit.gateways import World

from .test_manager import create_manager


def verdicts(participant: Participant) -> tuple[list[bool], list[str]]:
    status = participant.status()
    return [proof["holds"] for proof in status["proofs"]], [alarm["key"] for alarm in status["alarms"]]


@pytest.mark.parametrize(("kind", "alarm"), [("services", "service_x"), ("hooks", "hooks_command")])
def test_a_vanished_program_fails_the_proof_until_it_is_back(tmp_path: Path, kind: str, alarm: str) -> None:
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
    assert verdicts(participant) == ([False], [alarm])
    shutil.copy("/bin/true", program)
    participant.tick(110.0)
    assert verdicts(participant) == ([True], [])
    assert participant.status()["proofs"][0]["observed_at"] == 110.0


def test_a_script_needs_its_interpreter(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("#!/opt/gone/python\n")
    script.chmod(0o755)
    assert startable.program_obstacle([str(script)]) == "/opt/gone/python is missing or not executable."


@pytest.mark.parametrize(
    ("state", "program", "obstacle"),
    [
        ("loaded", "/bin/true", ""),
        ("masked", "/bin/true", "systemd reports the unit x.service as masked."),
        ("loaded", "/usr/sbin/gone", "/usr/sbin/gone is missing or not executable."),
    ],
)
def test_a_unit_must_be_loaded_and_have_its_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str, program: str, obstacle: str
) -> None:
    start = f"ExecStart={{ path={program} ; argv[]={program} ; ignore_errors=no ; start_time=[n/a] }}"
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(f"#!/bin/sh\necho '{start}\nRootDirectory=\nLoadState={state}'\n")
    systemctl.chmod(0o755)
    monkeypatch.setattr(startable, "SYSTEMCTL", str(systemctl))
    assert startable.unit_obstacle("x.service", 60.0) == obstacle


@pytest.mark.parametrize(
    ("uid", "state", "allowed"),
    [(999, "not-found", False), (999, "masked", False), (999, "loaded", True), (0, "masked", True)],
)
def test_a_unit_needs_polkitd_unless_the_agent_is_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, uid: int, state: str, allowed: bool
) -> None:
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(
        f"#!/bin/sh\necho LoadState=loaded\n[ \"$4\" != polkit.service ] || echo '\nLoadState={state}'\n"
    )
    systemctl.chmod(0o755)
    monkeypatch.setattr(startable, "SYSTEMCTL", str(systemctl))
    monkeypatch.setattr(startable.os, "geteuid", lambda: uid)
    assert ("polkitd" not in startable.unit_obstacle("x.service", 60.0)) is allowed


def test_a_service_that_crashed_while_active_is_no_alarm_afterwards(tmp_path: Path) -> None:
    services = FirmwareServices()
    services.configure({"owner": str(tmp_path), "services": [{"name": "x", "run": ["/bin/false"]}]})
    services.after_active()

    def has_alarm() -> bool:
        services.tick(boot_time_s())
        return bool(services.status()["alarms"])

    assert within(5, has_alarm)
    services.after_passive()
    services.tick(boot_time_s())
    assert verdicts(services) == ([True], [])


def test_only_a_check_that_moves_the_role_has_a_proof(tmp_path: Path) -> None:
    checks = Checks(Runner())
    declared = [{"name": str(moves), "command": ["/bin/false"], "moves_role": moves} for moves in (True, False)]
    checks.configure({"owner": str(tmp_path), "checks": declared})
    assert within(5, lambda: verdicts(checks) == ([False], ["check_True", "check_False"]))
    checks.configure({})


def test_a_stalled_worker_gives_old_evidence_and_an_alarm(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    declared = ServicesConfig(services=(Service("x", run=("/bin/true",)),))
    manager, worker = create_manager(world, services=declared.to_json(), conntrack="")
    reply: dict[str, Any] = {"stage": "after_passive", "ticked_at": boot_time_s() - 60, "participants": {}}
    monkeypatch.setattr(worker, "send", lambda *_verb, **_arguments: reply)
    monkeypatch.setattr(manager._cluster, "role", lambda: "passive")
    manager.set_up(notify_heartbeat=False)
    assert [proof.holds for proof in manager.proofs()] == [False]
    manager.poll()
    assert [proof.observed_at for proof in manager.proofs()] == [reply["ticked_at"]]
    assert [alarm["key"] for alarm in manager.alarm_status()] == ["services_stalled"]


def test_a_pair_without_services_needs_no_proof(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    manager, _worker = create_manager(world, conntrack="")
    monkeypatch.setattr(manager._cluster, "role", lambda: "passive")
    manager.set_up(notify_heartbeat=False)
    assert manager.proofs() == []
