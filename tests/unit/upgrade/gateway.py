"""A gateway for the procedure of ``hsmx-cluster upgrade``: its agent, programs, app and migration are models."""

import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux import clock
from flask_hsmx_cluster.core.node.api import FailOver, GetStatus, RestartAgent, SetMaintenance
from flask_hsmx_cluster.errors import AgentUnavailable, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.installation import machine
from flask_hsmx_cluster.installation.web_app import WebApp
from flask_hsmx_cluster.replication.migration.api import Model, RunMigrationStep
from flask_hsmx_cluster.replication.migration.cli import NotReady
from flask_hsmx_cluster.sharing.api import GetQuestions, Lead, ListDataAtStake, ListNewUndecided
from flask_hsmx_cluster.upgrade import procedure
from flask_hsmx_cluster.upgrade.advice import Outcome, Stop
from flask_hsmx_cluster.upgrade.api import (
    AnnounceUpgrade,
    AskFrontPage,
    FindMissing,
    GetRunning,
    ReportTurn,
    Running,
    Units,
)
from flask_hsmx_cluster.upgrade.fingerprint import Fingerprints
from flask_hsmx_cluster.upgrade.installed_app import Examination
from flask_hsmx_cluster.upgrade.options import Options
from flask_hsmx_cluster.upgrade.release import Release

from .examples import FORMER


class Killed(BaseException):
    """The command ends at once."""


@dataclass
class Gateway:
    """:param faults: what happens at a step instead of it, once.
    :param pages: the status of the front page by the firmware's version, if it is not 200. It hangs for 0.
    :param fetched: the versions whose front page was fetched.
    :param differs: whether the gateways differ in the data that :data:`.SHARING` shares.
    :param flaws: why the pair is not protected although it is ready, for each further status.
    :param workers: the app's further processes.
    """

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
    flaws: Iterator[str] = field(default_factory=lambda: iter(()))
    has_agent: bool = True
    missing: dict[str, list[str]] = field(default_factory=dict)
    served: Release = FORMER
    pages: dict[str, int | None] = field(default_factory=dict)
    fetched: set[str] = field(default_factory=set)
    differs: bool = True
    leads: bool = False
    undecided: tuple[str, ...] = ()
    workers: Units = field(default_factory=dict)
    outdated: Units = field(default_factory=dict)
    code: str = "first"
    fingerprints: Fingerprints = field(default_factory=Fingerprints)
    units: str = "first"
    outcome: Outcome | None = None
    models: tuple[Model, ...] = ()
    loads_early: bool = True
    steps: list[str] = field(default_factory=list)
    faults: dict[str, Callable[[], object] | BaseException] = field(default_factory=dict)

    def upgrade(self, release: Release, head: str = "one", code: str = "", **options: Any) -> str:
        """Run the command, and return its last line."""
        self.steps.clear()
        self._wheel = release, head, code or self.code
        now = count(1).__next__
        for module, name, value in (
            (machine, "UPGRADE_DIRECTORY", self.root),
            (procedure, "send", self._answer),
            (procedure, "set_maintenance", lambda request, wait: self._answer(request)),
            (procedure, "subprocess", SimpleNamespace(run=self._run)),
            (procedure, "InstalledApp", lambda *_arguments: self),
            (procedure, "Migration", self._make_migration),
            (procedure, "wait_for_resync", lambda: self._meet_fault("resync")),
            (procedure, "list_app_services", lambda: dict(self.workers)),
            (procedure, "select_running", self._select_running),
            (procedure, "take_fingerprint", lambda _directory: self.code),
            (procedure, "_read_units", lambda: self.units),
            (clock, "time", SimpleNamespace(sleep=lambda _s: None, clock_gettime=lambda _id: now(), CLOCK_BOOTTIME=0)),
        ):
            self.monkeypatch.setattr(module, name, value)
        self.root.mkdir(exist_ok=True)
        typed = Options(("install", release.firmware), **options)
        self.outcome = procedure.Upgrade(typed, WebApp(service="firmware")).run()
        return self.outcome.next

    def stops(self, release: Release, head: str = "one", **options: Any) -> Stop:
        with pytest.raises(Stop) as stop:
            self.upgrade(release, head, **options)
        return stop.value

    def is_killed_at(self, step: str, release: Release, head: str = "one", **options: Any) -> None:
        self.faults[step] = Killed()
        with pytest.raises(Killed):
            self.upgrade(release, head, **options)

    def reboot(self) -> None:
        self.running = self.served = self.installed

    def take_over(self) -> None:
        assert self.peer is not None
        self.role, self.peer.role = "active", "passive"

    # -- the installed app

    def examine(self) -> Examination:
        self._meet_fault("examine")
        found = Examination(self.installed, self.head == self.revision, models=self.models)
        return found if self.loads_early else Examination(None, False)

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
        step = next((each for each in ("agent install", "agent restart") if each in text), text)
        self._do("install" if program[0] == "install" else step)
        if program[0] == "install":
            self.installed, self.head, self.code = self._wheel
        if step == "agent restart":
            self.running = self.installed
        if step == "systemctl restart firmware":
            self.served = self.installed
        if program[:2] == ("systemctl", "restart"):
            self.workers.pop(program[2], None)
        return SimpleNamespace(returncode=0)

    def _select_running(self, units: Units) -> Units:
        return {name: pids for name, pids in units.items() if self.workers.get(name) == pids}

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
                procedure.retry(before_failover, 60)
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
                outdated = gateway._select_running(gateway.outdated)
                return Running(gateway.running, gateway.revision, outdated, gateway.fingerprints)
            case ReportTurn():
                self.outdated, self.fingerprints = request.outdated, request.fingerprints
            case RestartAgent():
                self._run(["agent", "restart"])
            case AskFrontPage(only_probes=True):
                is_app_up = self.pages.get(self.served.firmware, 200) is not None
                return {"status": None, "is_app_up": is_app_up, "is_pending": False}
            case AskFrontPage():
                self.fetched.add(self.served.firmware)
                status = self.pages.get(self.served.firmware, 200)
                return {"status": status or None, "is_app_up": status is not None, "is_pending": status == 0}
            case ListDataAtStake():
                is_listed = self.role == "active" or self.differs
                return {"data": self._list_differences(self.installed) if is_listed else []}
            case GetQuestions():
                pair = [self, *filter(None, [self.peer])]
                kept = [each for gateway in pair for each in self._list_differences(gateway.running)][:1] * self.differs
                undecided = [{"name": name} for name in self.undecided]
                return {"kept_local": kept, "undecided": undecided, "refusal": "Run `share`." * bool(undecided)}
            case ListNewUndecided():
                return {"tables": ["public.license_plate" for table in self.models if table.table == "license_plate"]}
            case Lead():
                self._do("lead")
                self.leads = True
            case SetMaintenance(on=on):
                assert not on or self.role == "passive", "That would fail over."
                self._do("maintenance on" if on else "maintenance off")
                self.maintenance_s = request.duration_s if on else None
            case FindMissing():
                return {"columns": [], "tables": [], **self.missing}
            case AnnounceUpgrade():
                self._do("announce lead" if request.leads else "announce")
                self.leads = request.leads and self.running == self.installed
            case FailOver():
                assert not self.maintenance_s
                self._do("failover")
                self.take_over()
            case RunMigrationStep(step="end"):
                self._do("end migration")
                raise RequestRefused("The cluster has given up this migration.")
        return None

    def _list_differences(self, release: Release) -> list[dict[str, Any]]:
        pair = [self, *filter(None, [self.peer])]
        sharing = [each for each in pair if each.running.directories]
        difference = {
            **{"name": "photos", "kind": "directory", "counts": {"A": 0, "B": 5}},
            "is_declared_by_both": len(sharing) == 2,
            "is_declared_by_active": any(each.role == "active" for each in sharing),
        }
        is_settled = len(sharing) == 2 and any(each.leads for each in pair)
        return [difference] if release.directories and not is_settled else []

    def _describe(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "role": self.role,
            "agent_up_s": 0,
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
        cause = failed[0][1] if failed else next(self.flaws, "")
        state = "unprotected" if cause else "protected"
        return {
            "verdict": {"state": state, "text": "Guests are online", "cause": cause, "remedy": ""},
            "node": self._describe(),
            "peer": self.peer and self.peer._describe(),
            "readiness": {"ready": not proofs, "proofs": proofs},
        }
