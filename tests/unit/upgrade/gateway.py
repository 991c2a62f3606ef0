"""A gateway for the procedure of ``hsmx-cluster upgrade``: its agent, programs, app and migration are models."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.cli import waiting
from flask_hsmx_cluster.core.node.api import FailOver, GetStatus, SetMaintenance
from flask_hsmx_cluster.errors import AgentUnavailable, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.installation import machine
from flask_hsmx_cluster.installation.web_app import WebApp
from flask_hsmx_cluster.replication.migration.api import Model, RunMigrationStep
from flask_hsmx_cluster.replication.migration.cli import NotReady
from flask_hsmx_cluster.upgrade import procedure
from flask_hsmx_cluster.upgrade.advice import Stop
from flask_hsmx_cluster.upgrade.api import AnnounceUpgrade, FindMissingColumns, GetRunning, Running
from flask_hsmx_cluster.upgrade.installed_app import Examination
from flask_hsmx_cluster.upgrade.options import Options
from flask_hsmx_cluster.upgrade.release import Release

from .examples import FORMER


class Killed(BaseException):
    """The command ends at once."""


@dataclass
class Gateway:
    """:param faults: what happens at a step instead of it, once."""

    name: str
    role: str
    root: Path
    monkeypatch: pytest.MonkeyPatch
    peer: Gateway | None = None
    running: Release = FORMER
    installed: Release = FORMER
    revision: str = "one"
    head: str = "one"
    maintenance_s: int | None = None
    obstacle: tuple[str, str] | None = None
    has_agent: bool = True
    lacks_column: bool = False
    models: tuple[Model, ...] = ()
    loads_early: bool = True
    steps: list[str] = field(default_factory=list)
    faults: dict[str, Callable[[], object] | BaseException] = field(default_factory=dict)

    def upgrade(self, release: Release, head: str = "one", **options: Any) -> str:
        """Run the command, and return its last line."""
        self.steps.clear()
        self._wheel = release, head
        clock = count()
        for module, name, value in (
            (machine, "UPGRADE_DIRECTORY", self.root),
            (procedure, "send", self._answer),
            (procedure, "set_maintenance", lambda request, wait: self._answer(request)),
            (procedure, "subprocess", SimpleNamespace(run=self._run)),
            (procedure, "InstalledApp", lambda *_arguments: self),
            (procedure, "Migration", self._make_migration),
            (procedure, "POLL_INTERVAL_S", 0),
            (procedure, "boot_time_s", lambda: next(clock)),
            (waiting, "boot_time_s", lambda: next(clock)),
        ):
            self.monkeypatch.setattr(module, name, value)
        self.root.mkdir(exist_ok=True)
        typed = Options(("install", release.firmware), **options)
        return procedure.Upgrade(typed, WebApp(service="firmware"), "postgresql:///hotel").run()

    def stops(self, release: Release, head: str = "one", **options: Any) -> Stop:
        with pytest.raises(Stop) as stop:
            self.upgrade(release, head, **options)
        return stop.value

    def is_killed_at(self, step: str, release: Release, head: str = "one", **options: Any) -> None:
        self.faults[step] = Killed()
        with pytest.raises(Killed):
            self.upgrade(release, head, **options)

    def reboot(self) -> None:
        self.running = self.installed

    def take_over(self) -> None:
        assert self.peer is not None
        self.role, self.peer.role = "active", "passive"

    # -- the installed app

    def examine(self) -> Examination:
        self._meet_fault("examine")
        return Examination(self.installed, self.head == self.revision) if self.loads_early else Examination(None, False)

    def read_models(self) -> tuple[Model, ...]:
        return self.models

    def load(self) -> Release:
        return self.installed

    @property
    def migration_account(self) -> dict[str, str]:
        return {}

    # -- programs

    def _meet_fault(self, step: str) -> None:
        if isinstance(fault := self.faults.pop(step, None), BaseException):
            raise fault
        if fault:
            fault()

    def _do(self, step: str) -> None:
        self._meet_fault(step)
        self.steps.append(step)

    def _run(self, program: Sequence[str], **_arguments: object) -> SimpleNamespace:
        text = shlex.join(program)
        step = next((each for each in ("agent install", "agent restart", "verify --repair") if each in text), text)
        self._do("install" if program[0] == "install" else step)
        if program[0] == "install":
            self.installed, self.head = self._wheel
        if step == "agent restart":
            self.running = self.installed
        return SimpleNamespace(returncode=0)

    def _make_migration(self, in_place: bool, before_failover: Callable[[], None]) -> SimpleNamespace:
        def apply(_program: object, _account: object, restarts: Sequence[Sequence[str]]) -> dict[str, str]:
            if self.obstacle:
                raise NotReady(self.obstacle[1])
            mode = "in_place" if in_place or not self.peer else "follow" if self.peer.revision != "one" else "lead"
            self._do(f"migrate {mode}")
            self.revision = self.head
            for program in restarts:
                self._run(program)
            if mode == "lead" and self.head != "one":
                before_failover()
                self._answer(SetMaintenance(on=False))
                self._answer(FailOver())
            return {"mode": mode}

        return SimpleNamespace(ticket="ticket", apply=apply)

    # -- the agent

    def _answer(self, request: object) -> Any:
        self._meet_fault("request")
        if not self.has_agent:
            raise AgentUnavailable("The agent does not answer.")
        match request:
            case GetStatus():
                return self._build_status()
            case GetRunning(on_peer=on_peer):
                if (gateway := self.peer if on_peer else self) is None or gateway.role == "unknown":
                    raise PeerUnavailable("The other gateway does not answer.")
                return Running(gateway.running, gateway.revision)
            case SetMaintenance(on=on):
                assert not on or self.role == "passive", "That would fail over."
                self._do("maintenance on" if on else "maintenance off")
                self.maintenance_s = request.duration_s if on else None
            case FindMissingColumns():
                return {"columns": ["public.room.floor"] * self.lacks_column}
            case AnnounceUpgrade():
                self._do("announce lead" if request.leads else "announce")
            case FailOver():
                assert not self.maintenance_s
                self._do("failover")
                self.take_over()
            case RunMigrationStep(step="end"):
                self._do("end migration")
                raise RequestRefused("The cluster has given up this migration.")
        return None

    def _describe(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "role": self.role,
            "firmware": self.running.firmware,
            "version": self.running.extension,
            "maintenance": bool(self.maintenance_s),
            "maintenance_left_s": self.maintenance_s,
        }

    def _build_status(self) -> dict[str, Any]:
        pair = [self, *filter(None, [self.peer])]
        failed = [each.obstacle for each in pair if each.obstacle]
        failed += [("roles", "One gateway is in maintenance.") for each in pair if each.maintenance_s]
        failed += [("peer", "It is unreachable.") for each in pair if each.role == "unknown"]
        proofs = [{"key": key, "state": "failed", "text": text} for key, text in failed]
        return {
            "node": self._describe(),
            "peer": self.peer and self.peer._describe(),
            "readiness": {"ready": not proofs, "proofs": proofs},
            "data": {"follows": True, "following": {"under_way": False}},
        }
