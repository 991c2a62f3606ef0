"""Builds the alarms about files for the agent's status.

Those about file replication as a whole are here. Most of those about a single directory come from :mod:`.tree_alarms`.
"""

from collections.abc import Iterator

from ...core.health.alarms import Alarm
from ...core.health.proofs import Proof
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.node.part import AgentCore, AgentPart
from ...errors import ClusterError
from ..config import Files
from ..preflight import LOGIN_REMEDY, find_ssh_login_problem, host_key
from ..state_files import StateFiles
from .sync_state import SyncState
from .transport import TransportChoice
from .tree_alarms import build_archive_alarm, build_new_name_alarm, build_tree_alarms

#: Once a copy has run for this many seconds, a failed readiness check is expected and raises no alarm.
LONG_PASS_S = 5.0


class FileAlarms(AgentPart):
    def __init__(self, core: AgentCore, files: Files, state: SyncState) -> None:
        super().__init__(core)
        self.files = files
        self._declared_includes = {tree.name: tree.include for tree in files.trees}
        self._state = state
        self._state_files = StateFiles(core.config.state_dir)

    def build(self, problem: ClusterError | None, choice: TransportChoice, proofs: list[Proof]) -> Iterator[Alarm]:
        """Yield the alarms that hold now. ``problem`` is why the worker could not be set up."""
        if problem is not None:
            yield Alarm(
                "files", "warning", Sentence("Files are not replicated: %(why)s", why=problem.message), problem.remedy
            )
        if choice.is_fallback:
            yield Alarm(
                "files_unencrypted",
                "warning",
                Sentence("Files are copied unencrypted, because ssh cannot connect to the other gateway."),
                Sentence(
                    "Check its sshd, and let its firewall admit this gateway to TCP port %(port)s. "
                    "To use the rsync daemon on purpose, set HSMX_CLUSTER_RSYNC_DAEMON on both gateways.",
                    port=self.files.ssh_port,
                ),
            )
        if choice.transport == "ssh" and (
            obstacle := find_ssh_login_problem(self._config.state_dir, host_key(self.files))
        ):
            yield Alarm(
                "files_login",
                "warning",
                Sentence("The other gateway cannot log in to copy files: %(wrong)s.", wrong=obstacle),
                LOGIN_REMEDY,
            )
        by_key = {proof.key: proof for proof in proofs}
        for tree in self.files.trees:
            alarms = list(build_tree_alarms(tree, self._cluster.role(), self._state))
            yield from alarms
            if tree.include == self._declared_includes[tree.name]:  # or the line is there, and yet to take effect
                yield from build_new_name_alarm(tree, self._state)
            yield from build_archive_alarm(tree.name, self._state, self._state_files.find_unfetched_archive(tree.name))
            yield from self._build_unverified_sync_alarm(
                tree.name, by_key.get(f"files_{tree.name}"), bool(problem or alarms)
            )

    def _build_unverified_sync_alarm(self, name: str, proof: Proof | None, is_explained: bool) -> Iterator[Alarm]:
        """Yield an alarm if a directory fails its readiness check and no other alarm reports the cause."""
        now = boot_time_s()
        progress = self._state.report.progress
        if proof is None or is_explained or (progress and now - progress.began_at > LONG_PASS_S):
            return
        if proof.evaluate("", now).is_obstacle and self._is_peer_active():
            yield Alarm(
                "files_behind_*",
                "warning",
                Sentence("Directory %(name)s is not known to be up to date on the passive gateway.", name=name),
                Sentence("Open the Files page of both gateways. Check the links between them, and the agents' logs."),
                subject=name,
            )

    def _is_peer_active(self) -> bool:
        peer = self._heartbeat.snapshot()["peer"]
        return peer is not None and peer["role"] == "active"
