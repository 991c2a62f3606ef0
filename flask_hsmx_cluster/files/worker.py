"""The file worker: watches the declared directories, digests them, and pulls from the active gateway.

The agent's requests arrive on the ``patient`` socket. Changes and finished passes are reported on ``prompt``.
"""

from __future__ import annotations

import ctypes
import logging
import os
import secrets
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from ..errors import ClusterError, cause_of
from ..linux.clock import boot_time_s
from ..sentence import Sentence
from ..worker import AgentSocket, sockets_to_agent
from .config import STEPS_SOCKET, Files, reportable_paths
from .manifest import Summary
from .puller import PASSES_AT_ONCE, Puller
from .rsync import Source, daemon
from .ssh import remote_shell
from .state_files import PeerKeys, StateFiles
from .tracker import Tracker

log = logging.getLogger(__name__)
Steps = Mapping[bytes, Callable[[], None]]
#: Minimum interval between change reports: the peer's agent accepts 50 requests a second.
REPORT_INTERVAL_S = 0.04
#: A handover waits up to ``LAST_WRITES_S``, and only for trees that changed within ``RECENT_S``.
LAST_WRITES_S = 0.4
RECENT_S = 2.0
#: Hashing must not compete with the heartbeat.
NICENESS = 5
#: Time between SIGTERM and SIGKILL for an rsync daemon.
STOP_TIMEOUT_S = 2.0
_PR_CAP_AMBIENT = 47
_PR_CAP_AMBIENT_LOWER = 3
_CAP_NET_ADMIN = 12
_CAP_NET_RAW = 13


def serve_steps(path: Path, steps: Steps) -> None:
    """Listen for the services worker, which requests role-change steps by name. Closing a connection means "done".

    :param path: in a directory that only the agent's user may enter.
    """
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    try:
        path.unlink(missing_ok=True)
        listener.bind(str(path))
        listener.listen()
    except OSError as error:
        listener.close()
        log.warning("A failover will not wait for files: %s cannot be created (%s)", path, error)
    else:
        threading.Thread(target=_accept_steps, args=(listener, steps), name="steps", daemon=True).start()


def _accept_steps(listener: socket.socket, steps: Steps) -> None:
    while True:
        connection, _ = listener.accept()
        with connection, suppress(OSError):
            if step := steps.get(connection.recv(64)):
                step()


class FilesWorker:
    """Handles the agent's requests."""

    def __init__(self, prompt: AgentSocket, patient: AgentSocket) -> None:
        self._prompt = prompt
        self._patient = patient
        self._incarnation = secrets.token_hex(8)
        self._lock = threading.Lock()
        self._revision = 0
        self._reported_at: dict[str, float] = {}  # by tree
        self._peer_digests: dict[str, str] = {}  # the passive gateway's digests
        self._confirmed: dict[str, Summary] = {}  # the last summary that matched the active gateway's
        self._compared = threading.Condition()
        self._files: Files | None = None
        self._trackers: dict[str, Tracker] = {}
        self._state: StateFiles | None = None
        self._puller: Puller | None = None
        self._transport = self._role = ""
        self._daemons: dict[str, subprocess.Popen[bytes]] = {}

    def run(self) -> None:
        """Serve until the agent disconnects."""
        while (message := self._patient.read()) is not None:
            self._patient.write({"id": message["id"], "verb": message["verb"], **self._handle(message)})

    def _handle(self, message: Mapping[str, Any]) -> dict[str, Any]:
        verbs: dict[str, Callable[..., dict[str, Any]]] = {
            "configure": self._configure,
            "look": self._look,
            "pull": self._pull,
            "allow": self._allow,
            "forget": self._forget,
        }
        try:
            return {"ok": True, "result": verbs[message["verb"]](**message["arguments"])}
        except ClusterError as error:
            return {"ok": False, "error": error.as_dict()}
        except Exception as error:
            log.exception("%s failed", message["verb"])
            return {"ok": False, "error": ClusterError(cause_of(error)[:300]).as_dict()}

    # -- verbs ------------------------------------------------------------------------------------------------

    def _configure(
        self, files: str, state_dir: str, role: str, way: str, own: list[str], peer: dict[str, Any]
    ) -> dict[str, Any]:
        """Apply the declared trees, the role, the transport (``way``) and the peer's credentials.

        :param own: the local address of each link.
        """
        declared = Files.from_json(files)
        keys = PeerKeys(peer["key"], peer["host_key"], peer["secret"], tuple(peer["addresses"]))
        rsync = shutil.which("rsync")
        if rsync is None:
            raise ClusterError(Sentence("rsync is not installed: files are not copied."), Sentence("Install rsync."))
        self._state = self._state or StateFiles(state_dir)
        key, secret = self._state.make_keys()
        self._state.write(declared.trees, keys, declared.ssh_port, way == "ssh", rsync)
        if self._puller is None:
            self._puller = Puller(rsync, self._state, self._files_here, self._pulled)
            for _ in range(PASSES_AT_ONCE):
                threading.Thread(target=self._puller.run, name="pull", daemon=True).start()
            offered = {b"before_active": self._puller.stop, b"before_passive": self._deliver}
            serve_steps(self._state.home / STEPS_SOCKET, offered)
        if role != self._role:
            self._confirmed.clear()
        self._transport = way
        self._role = role
        if declared != self._files:
            self._track(declared, self._state)
        for tracker in self._trackers.values():
            tracker.polls = role == "active"
        self._puller.configure(declared.trees, role == "passive")
        self._keep_daemons(rsync, own if way == "rsync" and keys.addresses else [], declared.rsync_port)
        return {"key": key, "secret": secret}

    def _forget(self, state_dir: str) -> dict[str, Any]:
        """Revoke all access after leaving the cluster."""
        self._keep_daemons("", [], 0)
        if self._puller is not None:
            self._puller.configure((), passive=False)
        StateFiles(state_dir).forget()
        return {}

    def _keep_daemons(self, rsync: str, addresses: list[str], port: int) -> None:
        for address in [*self._daemons]:
            if address not in addresses or self._daemons[address].poll() is not None:
                former = self._daemons.pop(address)
                former.terminate()
                try:
                    former.wait(STOP_TIMEOUT_S)
                except subprocess.TimeoutExpired:
                    former.kill()
                    former.wait()
        for address in addresses:
            if address not in self._daemons and self._state is not None:
                argv = daemon(rsync, str(self._state.serve_configuration(True)), address, port)
                self._daemons[address] = subprocess.Popen(
                    ["setpriv", "--pdeathsig", "TERM", "--", *argv], stdin=subprocess.DEVNULL
                )

    def _look(self, there: dict[str, str] | None = None) -> dict[str, Any]:
        """Return the status. ``there`` has the peer's latest digests."""
        if there is not None:
            with self._compared:
                self._peer_digests = there
                self._compared.notify_all()
            self._take_digests(there)
        known = all(tracker.known.is_set() for tracker in self._trackers.values())  # a missing tree looks undeclared
        return {
            "incarnation": self._incarnation,
            "revision": self._revision,
            "trees": {name: asdict(tracker.summary) for name, tracker in self._trackers.items() if known},
            "checked_at": {name: tracker.checked_at for name, tracker in self._trackers.items()},
            "now": boot_time_s(),
            **(self._puller.as_dict() if self._puller else {}),
        }

    def _take_digests(self, digests: dict[str, str]) -> None:
        for name, tracker in self._trackers.items():
            tracker.peer_digest = digests.get(name, "")
            summary = tracker.summary
            is_new = self._role == "passive" and summary is not self._confirmed.get(name)
            if is_new and self._puller and (stamps := tracker.stamps_if(tracker.peer_digest)):
                self._puller.confirm(name, stamps)
                self._confirmed[name] = summary

    def _pull(
        self, routes: list[list[str]], trees: dict[str, list[str] | None], repair: bool = False
    ) -> dict[str, Any]:
        """Queue passes. ``routes`` has the local and the peer's address of each link, best first."""
        if self._puller is None or self._state is None or self._files is None:
            raise ClusterError(Sentence("File replication is not set up on this gateway yet."))
        files = self._files
        directory = str(self._state.directory)
        ssh = shutil.which("ssh")
        sources = []
        for local, host in routes:
            if self._transport == "ssh":
                if ssh is None:
                    raise ClusterError(
                        Sentence("ssh is not installed: files are not copied."), Sentence("Install openssh-client.")
                    )
                sources.append(Source(host, shell=remote_shell(ssh, directory, files.ssh_port, local)))
            else:
                password = str(self._state.password)
                sources.append(Source(host, port=files.rsync_port, local=local, password_file=password))
        self._puller.want(sources, trees, repair)
        return {}

    def _allow(self, tree: str, deletions: int) -> dict[str, Any]:
        if self._puller is not None:
            self._puller.allow(tree, deletions)
        return {}

    # -- local changes ----------------------------------------------------------------------------------------

    def _track(self, files: Files, state: StateFiles) -> None:
        trackers = {tree.name: Tracker(tree, state, self._report_change) for tree in files.trees}
        for former in self._trackers.values():
            former.end()
        self._files = files
        self._trackers = trackers
        for tracker in trackers.values():
            threading.Thread(target=_track_or_end, args=(tracker,), name="watch", daemon=True).start()

    def _files_here(self, tree: str) -> int:
        """Return the number of local files in a tree, waiting for its first scan."""
        tracker = self._trackers[tree]
        tracker.known.wait()
        return tracker.summary.files

    def _pulled(self, tree: str) -> None:
        if tracker := self._trackers.get(tree):  # update the digest before reporting
            tracker.catch_up(boot_time_s())
        self._send(event="pulled", tree=tree)

    def _deliver(self) -> None:
        """Report the last writes now, and wait briefly until the peer has them."""
        began = boot_time_s()
        trackers = self._trackers
        for tracker in trackers.values():
            tracker.catch_up(began)
        late = [name for name in trackers if began - self._reported_at.get(name, float("-inf")) < RECENT_S]

        def delivered() -> bool:
            return all(self._peer_digests.get(name) == trackers[name].summary.digest for name in late)

        with self._compared:
            if not self._compared.wait_for(delivered, began + LAST_WRITES_S - boot_time_s()):
                log.info("The failover continues before the last writes to %s are confirmed", ", ".join(late))

    def _report_change(self, tree: str, paths: set[bytes] | None) -> None:
        with self._lock:
            self._revision += 1
            if self._role == "active":
                time.sleep(max(0.0, max(self._reported_at.values(), default=0.0) + REPORT_INTERVAL_S - boot_time_s()))
                self._reported_at[tree] = boot_time_s()
                trees = {tree: reportable_paths(paths)}
                self._send(event="changed", incarnation=self._incarnation, revision=self._revision, trees=trees)
            elif self._puller is not None and not self._puller.busy:
                self._send(event="changed_here", tree=tree)

    def _send(self, **message: Any) -> None:
        with suppress(OSError):  # the main loop notices a disconnected agent
            self._prompt.write(message)


def _track_or_end(tracker: Tracker) -> None:
    """Run a tracker. If it fails, all reports would be stale: exit, so that the agent restarts the worker."""
    try:
        tracker.run()
    except BaseException:
        log.exception("The files cannot be watched any more")
        os._exit(1)


def main() -> None:
    lines = sockets_to_agent()
    os.umask(0o002)  # the firmware's user shares the group and must be able to change received files
    os.nice(NICENESS)
    libc = ctypes.CDLL(None)
    for capability in (_CAP_NET_ADMIN, _CAP_NET_RAW):  # rsync and ssh do not need these
        libc.prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_LOWER, capability, 0, 0)
    FilesWorker(*lines).run()
    os._exit(0)
