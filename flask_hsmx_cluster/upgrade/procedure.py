"""One gateway's turn in an upgrade. :meth:`Upgrade._take_turn` has the steps, and :mod:`.plan` the decisions.

The passive gateway begins, so no role moves before the release is known. Every step may be repeated.

The installer may replace this package. So this process imports nothing afterwards, and suits a newer or older agent.
"""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final, NoReturn

from ..core.cli.base import echo, send
from ..core.cli.waiting import WaitReport
from ..core.database_address import parse_database_url
from ..core.health.proofs import ROLES
from ..core.health.status import NodeStatus, PeerStatus, Status
from ..core.linux.clock import boot_time_s
from ..core.linux.interpreter import module_command
from ..core.node.api import MAX_MAINTENANCE_S, FailOver, GetStatus, SetMaintenance
from ..errors import AgentUnavailable, ClusterError, RequestRefused, cause_of
from ..installation.machine import find_flask_command
from ..installation.web_app import WebApp
from ..replication.api import STATUS
from ..replication.migration.api import RunMigrationStep
from ..replication.migration.cli import Migration, NotReady
from ..status.cli import set_maintenance
from . import advice, plan, storage
from .advice import Advice, Stop
from .api import AnnounceUpgrade, FindMissingColumns, GetRunning, Running
from .installed_app import Examination, InstalledApp, UnknownRevision
from .options import Options
from .plan import Plan
from .release import Release, list_newly_shared, list_no_longer_named
from .storage import Progress

#: How long the command waits for the agent, for the other gateway, or until this one could take over, in seconds.
READY_TIMEOUT_S: Final = 60.0
#: How long it waits for the copy of newly shared data, in seconds. The copy goes on without it.
COPY_TIMEOUT_S: Final = 600.0
#: How long it tries to take over once this gateway is ready, in seconds.
FAILOVER_TIMEOUT_S: Final = 20.0
POLL_INTERVAL_S: Final = 1.0
_CLUSTER: Final = module_command("flask_hsmx_cluster.cli")
_RESTART_AGENT: Final = [*_CLUSTER, "agent", "restart", "--within-s", "60"]
_HOLD_BACK: Final = SetMaintenance(on=True, duration_s=MAX_MAINTENANCE_S)


class _Interrupted(ClusterError):
    """The operator has pressed Ctrl-C."""


class Upgrade:
    """One run of the command.

    :param database_url: the address of the app's database, for the advice on how to look at it.
    """

    def __init__(self, options: Options, web: WebApp, database_url: str | None) -> None:
        self._options = options
        self._database_url = database_url
        self._restarts = [*([["systemctl", "restart", web.service]] if web.service else []), *options.then]
        status = self._wait_for_agent()
        self._peer_name = status["peer"]["name"] if status["peer"] else ""
        self._advice = Advice(options, self._peer_name)
        self._progress = self._recall_progress(status)
        self._app = InstalledApp(web, options.migrate, self._read_running().revision)
        self._was_cut_off = self._progress.stage == "installing"

    def run(self) -> str:
        """Do this gateway's part, and return what comes next.

        :raises Stop: its part is not done.
        """
        self._end_abandoned_migration()
        status = _get_status()
        is_active = bool(self._peer_name) and not _is_passive(status)
        has_taken_over = self._progress.stage == "started" and self._progress.installer == self._options.installer
        only_finishes = is_active and has_taken_over and not self._options.in_place
        if is_active and not only_finishes:
            self._require_reason_to_install_here(status)
        try:
            last_line = self._finish_after_takeover() if only_finishes else self._take_turn()
            storage.forget_progress()
        except ClusterError as error:
            self._stop(error)
        except OSError as error:
            self._stop(ClusterError(f"The upgrade has failed: {cause_of(error)}."))
        except KeyboardInterrupt:
            self._stop(_Interrupted("The upgrade was interrupted."))
        return last_line

    def _take_turn(self) -> str:
        is_passive = _is_passive()
        if is_passive:
            self._enter_maintenance()
        self._install()
        found = self._app.examine()
        self._save(replace(self._progress, stage="installed"))
        if not self._options.migrate:
            self._require_no_migration(found)
        if is_passive and not _is_passive():
            raise RequestRefused("This gateway has taken over meanwhile, so the release was not started.")
        self._require_source_of_shared_data(found.release)
        has_followed = self._start(found)
        if not _is_passive():
            self._note_serving(found.release, was_passive=is_passive)
        release = found.release or self._app.load()
        if not found.release and _is_passive():
            self._require_source_of_shared_data(release)
        self._renew_agent()
        return self._rejoin(release, has_followed) if _is_passive() else self._describe_serving(release)

    def _finish_after_takeover(self) -> str:
        """Finish a run that was cut off when this gateway served the release already. This installs nothing."""
        self._renew_agent()
        return self._describe_serving(_get_versions(_get_status()["node"]))

    # -- before anything changes --------------------------------------------------------------------------------

    def _wait_for_agent(self) -> Status:
        try:
            return _get_status()
        except AgentUnavailable as error:
            raise Advice(self._options, "").refuse_without_agent(error.message) from None

    def _recall_progress(self, status: Status) -> Progress:
        """Return the upgrade that is under way, or a new one. The operator may have ended the last one by hand."""
        try:
            own = self._read_running()
        except RequestRefused:
            raise RequestRefused(
                "The running agent is older than this command, so nothing was changed.",
                'Finish this upgrade here with the manual\'s "Single steps of an upgrade".',
            ) from None
        progress = storage.read_progress()
        if progress and not status["node"]["maintenance_left_s"]:
            peer = self._ask_peer()
            if peer and plan.are_alike(progress.former, own, peer):
                may_lack_repair = list_newly_shared(progress.former.release, own.release)
                progress = Progress(progress.former, progress.installer) if may_lack_repair else None
        return progress or Progress(own, self._options.installer)

    def _end_abandoned_migration(self) -> None:
        """If the last run was killed in its migration, let the pair's writes resume now."""
        if self._progress.ticket:
            with suppress(ClusterError):  # it has ended
                send(RunMigrationStep(step="end", ticket=self._progress.ticket))

    def _require_reason_to_install_here(self, status: Status) -> None:
        """Refuse on an active gateway. ``--lead`` only answers a question, so the spare must have met the release."""
        peer = status["peer"]
        if not peer or self._options.in_place:
            return
        here, there = self._read_running(), self._ask_peer()
        shares_more = there is not None and plan.is_peer_sharing_more(here.release, there.release)
        if self._options.lead and (peer["maintenance"] or shares_more):
            return
        own, theirs = _get_versions(status["node"]), _get_versions(peer)
        is_in_step = there is not None and there.revision == here.revision and not peer["maintenance"]
        is_peers_turn = peer["role"] == "passive" and (peer["maintenance"] or own != theirs)
        # Another path may be the peer's own, or that of a release which has moved the directory.
        may_share_more = there is not None and bool(list_newly_shared(here.release, there.release))
        may_fail_over = is_in_step and own != theirs and not (may_share_more or self._options.lead)
        raise self._advice.refuse_active(own, may_fail_over, has_spare=status["readiness"]["ready"] or is_peers_turn)

    def _enter_maintenance(self) -> None:
        _retry(_require_active_peer, READY_TIMEOUT_S)
        if self._is_stranded():
            raise RequestRefused(f"This gateway's database is migrated, and that of {self._peer_name} is not.")
        echo("+ hsmx-cluster maintenance on --wait", err=True)
        set_maintenance(_HOLD_BACK, wait=True)

    # -- installing and starting --------------------------------------------------------------------------------

    def _install(self) -> None:
        self._save(replace(self._progress, installer=self._options.installer, stage="installing"))
        _run(self._options.installer)
        _run(["sync"])

    def _require_no_migration(self, found: Examination) -> None:
        """Name a forgotten ``--migrate``. On a passive gateway, a readiness check looks at the models later."""
        if found.is_migrated is False:
            raise self._advice.ask_for_migration("The release has migrations that the database has not run.")
        if not _is_passive() and (missing := send(FindMissingColumns(models=self._app.read_models()))["columns"]):
            raise self._advice.ask_for_migration(f"The database lacks the models' columns {', '.join(missing)}.")

    def _require_source_of_shared_data(self, release: Release | None) -> None:
        """Stop unless the operator has said that the newly shared data is here. Nobody else knows."""
        if not self._peer_name:
            return
        if release is None:
            echo("The release loads only after its migration, so it is not known whether it shares more.", err=True)
        in_question = self._make_plan(release).in_question if release else []
        if in_question and not self._options.lead:
            database = parse_database_url(self._database_url).database if self._database_url else ""
            echo("To see what a gateway has, run on each:", err=True)
            for data in in_question:
                echo(f"  {advice.build_look_command(data, database)}", err=True)
            raise self._advice.ask_for_lead(in_question)
        if not in_question and not self._options.in_place and not _is_passive():
            raise self._advice.refuse_needless_lead()
        if release and not in_question and self._options.lead:
            echo(f"--lead has no effect, because the release shares nothing that {self._peer_name} does not.", err=True)

    def _start(self, found: Examination) -> bool:
        """Migrate if needed, and restart the app. Return whether this gateway has followed the peer's migration."""
        has_followed = False
        if self._options.migrate and not (found.is_migrated and self._has_revision_of_peer()):
            has_followed = self._migrate(found.release)
        else:
            for program in self._restarts:
                _run(program)
        return has_followed

    def _note_serving(self, release: Release | None, was_passive: bool) -> None:
        """Let a repeat renew the agent. A gateway that has replaced a dead one was not asked about its data yet."""
        is_unasked = was_passive and self._progress.stage != "started" and not self._options.lead
        if is_unasked and release and self._make_plan(release).in_question:
            raise RequestRefused("This gateway has taken over meanwhile, so it does not share the release's data yet.")
        self._save(replace(self._progress, stage="started"))

    def _migrate(self, release: Release | None) -> bool:
        """The first gateway takes over in this step, if the database changes."""
        restarts = list(self._restarts)
        is_passive = _is_passive()
        # That prolongs the pause of writes. But the former agent could not publish the migrated tables.
        if is_passive and release and self._drops_named_column(release):
            restarts.append(_RESTART_AGENT)
        migration = Migration(in_place=not is_passive, before_failover=self._announce_takeover)
        self._save(replace(self._progress, ticket=migration.ticket))
        echo(f"+ {shlex.join(self._options.migrate)}", err=True)
        account = self._app.migration_account
        try:
            outcome = migration.apply(self._options.migrate, account, restarts)
        except ClusterError as error:
            error.remedy = ""  # it is one for `migrate`
            raise
        return outcome is not None and outcome["mode"] == "follow"

    def _drops_named_column(self, release: Release) -> bool:
        """Return whether a column that the running agent's declarations name has left the models."""
        unnamed = list_no_longer_named(self._progress.former.release, release)
        models = self._app.read_models() if unnamed else ()
        return not unnamed <= {(f"{each.schema}.{each.table}", name) for each in models for name in each.columns}

    def _renew_agent(self) -> None:
        _run([*find_flask_command(), "cluster", "agent", "install"])
        was_serving = bool(self._peer_name) and not _is_passive()
        _run(_RESTART_AGENT)
        if was_serving:  # without a peer that agrees to the restart, the new agent is passive for its start-up delay
            _retry(_require_active_gateway, READY_TIMEOUT_S)

    # -- on a gateway that is still passive ---------------------------------------------------------------------

    def _rejoin(self, release: Release, has_followed: bool) -> str:
        """Wait until this gateway is a spare again, and end its maintenance. The first gateway then takes over."""
        part = self._make_plan(release)
        if has_followed:
            part = replace(part, takes_over=False, changes=True)
        timeout_s = COPY_TIMEOUT_S if part.repairs else READY_TIMEOUT_S
        if part.repairs and STATUS.of(_get_status()):
            _retry(_repair, timeout_s, WaitReport())
        _retry(lambda: self._require_ready(excused=ROLES), timeout_s, WaitReport(for_spare=not part.is_second))
        send(SetMaintenance(on=False))
        if part.takes_over:
            _retry(self._take_over, FAILOVER_TIMEOUT_S, WaitReport())
            return self._describe_serving(release)
        _retry(self._require_ready, READY_TIMEOUT_S)
        return self._advice.for_passive(release, part)

    def _require_ready(self, excused: str = "") -> None:
        proofs = _get_status()["readiness"].get("proofs", [])
        obstacles = [each for each in proofs if each["state"] in ("failed", "unknown") and each["key"] != excused]
        for proof in obstacles:
            if proof["key"] == "database_models" and proof["state"] == "failed" and not self._options.migrate:
                raise self._advice.ask_for_migration(proof["text"])
        if obstacles:
            raise NotReady(f"This gateway is not ready to take over. {' '.join(proof['text'] for proof in obstacles)}")

    def _take_over(self) -> None:
        if _is_passive():
            self._announce_takeover()
            send(FailOver())

    def _announce_takeover(self) -> None:
        if self._progress.stage != "started":
            self._save(replace(self._progress, stage="started"))
        with suppress(RequestRefused):  # the agent has gone back to a version before 0.11
            send(AnnounceUpgrade(leads=self._options.lead))

    # -- the end ------------------------------------------------------------------------------------------------

    def _describe_serving(self, release: Release) -> str:
        if self._peer_name and _get_status()["node"]["maintenance_left_s"]:  # it has replaced a dead gateway
            send(SetMaintenance(on=False))
        return self._advice.for_active(release)

    def _stop(self, error: ClusterError) -> NoReturn:
        """Keep a passive gateway in maintenance, and tell the operator where things stand."""
        cause = f"{error.message} {error.remedy}".strip()
        is_installing = self._progress.stage == "installing"
        if is_installing and not self._was_cut_off and not isinstance(error, _Interrupted):
            with suppress(OSError):  # the installer has ended by itself
                self._save(replace(self._progress, stage="installed"))
        try:
            status = _get_status()
        except ClusterError:
            raise self._advice.refuse_without_agent(cause) from None
        is_passive = _is_passive(status)
        state = self._hold_back() if is_passive else ""
        is_second = is_passive and self._has_peer_changed()
        give_up = self._advice.describe_giving_up(self._progress.former.release, is_passive, is_second)
        if isinstance(error, Stop):
            stop = error
        elif isinstance(error, UnknownRevision):
            stop = self._advice.point_to_way_back(cause)
            storage.forget_progress()  # the way back does not pass through this command
        elif is_installing and self._was_cut_off:
            stop = self._advice.for_cut_off_installer(cause)
        elif not is_passive:
            stop = self._advice.for_active_failure(cause)
        elif status["peer"] and status["peer"]["role"] == "unknown":
            stop = self._advice.for_silent_peer(cause)
        elif self._is_stranded():
            stop, give_up = self._advice.for_stranded(cause), ""
        else:
            stop = self._advice.for_failure(cause, is_spare_unready=isinstance(error, NotReady) and not is_second)
        raise Stop(" ".join(filter(None, (stop.message, state, give_up))), stop.remedy) from None

    def _hold_back(self) -> str:
        try:
            send(_HOLD_BACK)
        except ClusterError as error:
            return f"Maintenance could not be set: {error.message}"
        return f"This gateway stays in maintenance for {MAX_MAINTENANCE_S // 3600} hours."

    # -- what the gateways run ----------------------------------------------------------------------------------

    def _save(self, progress: Progress) -> None:
        storage.save_progress(progress)
        self._progress = progress

    def _read_running(self, on_peer: bool = False) -> Running:
        return send(GetRunning(on_peer=on_peer))

    def _ask_peer(self) -> Running | None:
        """Return None if there is no peer, it does not answer, or either agent has a version before 0.11."""
        with suppress(ClusterError):
            return self._read_running(on_peer=True)
        return None

    def _make_plan(self, installed: Release) -> Plan:
        former, status = self._progress.former.release, _get_status()
        is_active = not _is_passive(status)
        if running := self._ask_peer():
            return plan.make_plan(former, installed, running.release, is_active)
        versions = (_get_versions(status["peer"]) if status["peer"] else former).versions
        inferred = former if is_active else plan.infer_peer(versions, former, installed)
        return plan.make_plan(former, installed, inferred or self._read_running(on_peer=True).release, is_active)

    def _has_revision_of_peer(self) -> bool:
        """Return False if this passive gateway's migration has yet to be followed by a takeover or a resync."""
        peer = self._ask_peer() if _is_passive() else None
        return peer is None or peer.revision == self._read_running().revision

    def _has_peer_changed(self) -> bool:
        former, peer = self._progress.former, self._ask_peer()
        return peer is not None and (peer.release.versions, peer.revision) != (former.release.versions, former.revision)

    def _is_stranded(self) -> bool:
        if not self._progress.ticket:  # this upgrade has migrated nothing
            return False
        with suppress(ClusterError):
            return plan.is_stranded(self._progress.former, self._read_running(), self._read_running(on_peer=True))
        return False


def _get_status() -> Status:
    """Wait for the agent. The gateway may just have booted, and an agent restarts when a broken app loads again."""
    deadline = boot_time_s() + READY_TIMEOUT_S
    while boot_time_s() < deadline:
        with suppress(AgentUnavailable):
            return send(GetStatus())
        time.sleep(POLL_INTERVAL_S)
    return send(GetStatus())


def _get_versions(gateway: NodeStatus | PeerStatus) -> Release:
    return Release(gateway.get("firmware", ""), gateway.get("version", ""))


def _is_passive(status: Status | None = None) -> bool:
    """Return whether this gateway is the spare of another one."""
    status = status or _get_status()
    return status["node"]["role"] == "passive" and status["peer"] is not None


def _require_active_peer() -> None:
    peer = _get_status()["peer"]
    if peer and peer["role"] != "active":
        raise RequestRefused(f"{peer['name']} does not serve.")


def _require_active_gateway() -> None:
    status = _get_status()
    if "active" not in (status["node"]["role"], status["peer"] and status["peer"]["role"]):
        raise RequestRefused("No gateway has become active after the agent's restart.")


def _repair() -> None:
    data = STATUS.of(_get_status())
    if not data or not data.get("follows") or data["following"]["under_way"]:
        raise RequestRefused("This gateway has not copied the shared rows yet.")
    _run([*_CLUSTER, "verify", "--repair"])


def _retry(attempt: Callable[[], object], timeout_s: float, report: WaitReport | None = None) -> None:
    """Repeat an attempt until it raises no error. After the timeout, raise the last one."""
    deadline = boot_time_s() + timeout_s
    while True:
        try:
            attempt()
            return
        except ClusterError as error:
            if isinstance(error, Stop) or boot_time_s() > deadline:
                raise
            if report:
                report.tell(error.message)
        time.sleep(POLL_INTERVAL_S)


def _run(program: Sequence[str]) -> None:
    """Run a program as root. Its output goes to the error output, so that ``--json`` stays readable."""
    shown = shlex.join(program).replace(shlex.join(_CLUSTER), "hsmx-cluster")
    echo(f"+ {shown}", err=True)
    try:
        status = subprocess.run(program, stdout=2, check=False).returncode
    except OSError as error:
        raise RequestRefused(f"`{shown}` cannot be started: {cause_of(error)}.") from None
    if status:
        raise RequestRefused(f"`{shown}` has failed with status {status}.")
