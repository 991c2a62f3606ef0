"""Whoever reads a file on one gateway reads its copy, and nobody else does.

The reference is the same app without the cluster. The app, the agent and the readers are real users, the kernel says
who may read, and rsync copies.
"""

from __future__ import annotations

import itertools
import json
import os
import shutil
import subprocess
import tempfile
import traceback
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.files.config import Files, Tree
from flask_hsmx_cluster.files.copying.closing import Closing
from flask_hsmx_cluster.files.copying.fetcher import Fetcher
from flask_hsmx_cluster.files.opening import Opening
from flask_hsmx_cluster.files.private_files import share_private_files
from flask_hsmx_cluster.files.state_files import StateFiles
from flask_hsmx_cluster.files.tracking.tracker import Tracker
from flask_hsmx_cluster.files.tracking.withheld import parse_list
from flask_hsmx_cluster.files.transport.ssh import build_ssh_forced_command
from flask_hsmx_cluster.files.worker_api import PeerKeys, Summary
from flask_hsmx_cluster.installation import file_access
from tests.unit.files.gateway import NAME, RSYNC, Gateway

pytestmark = pytest.mark.skipif(os.geteuid() != 0 or not RSYNC, reason="needs root and rsync")
#: Each of these users has a group of the same number.
AGENT, APP, SERVER, MEMBER, STRANGER = range(60001, 60006)
#: The web server has its own group, or is a member of the app's.
READERS = {"server": (SERVER, []), "member": (MEMBER, [APP]), "stranger": (STRANGER, [])}
#: The directory's mode and group.
DIRECTORIES = {
    "0755 app": (0o755, APP),
    "0755 root": (0o755, 0),
    "0750 server": (0o750, SERVER),
    "2750 server": (0o2750, SERVER),
    "2775 server": (0o2775, SERVER),
}
GROUPS = {"app": APP, "server": SERVER}
#: Each site's umask, directory and group of the app. The variable ``HSMX_ALL_SITES`` selects all of them.
ALL = list(itertools.product(("022", "027", "007", "077"), DIRECTORIES, GROUPS))
TYPICAL = [
    ("022", "0750 server", "app"),
    ("022", "2775 server", "server"),
    ("027", "0755 app", "server"),
    ("027", "0750 server", "app"),
    ("027", "2750 server", "app"),
    ("007", "0755 root", "app"),
    ("077", "0755 app", "app"),
    ("077", "2775 server", "server"),
]
#: The modes that the app gives a file or its folder as it saves it, and after the agent has opened it.
HABITS = {
    "plain": (None, None),
    "600": (0o600, None),
    "640": (0o640, None),
    "644": (0o644, None),
    "600-then-644": (0o600, 0o644),
    "plain-then-600": (None, 0o600),
    "folder/file": (None, None),
    "700/file": (0o700, None),
    "750/file": (0o750, None),
    "755/file": (0o755, None),
    "700-then-755/file": (0o700, 0o755),
    "plain-then-700/file": (None, 0o700),
}


def run_as(uid: int, gid: int, groups: list[int], work: Callable[[], Any]) -> Any:
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            os.setgroups(groups)
            os.setgid(gid)
            os.setuid(uid)
            os.write(writing, json.dumps(work()).encode())
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading) as result:
        text = result.read()
    os.waitpid(child, 0)
    return json.loads(text)


@dataclass
class Site:
    """One app's directory: on a single gateway, and on both gateways of a pair."""

    base: Path
    umask: int = 0o027
    directory: str = "0755 app"
    gid: int = SERVER

    def __post_init__(self) -> None:
        self.alone, self.active, self.spare = (self.base / name for name in ("alone", "active", "spare"))
        for root in (self.alone, self.active, self.spare):
            mode, gid = DIRECTORIES[self.directory]
            root.mkdir()
            os.chown(root, APP, gid)
            root.chmod(mode)
        (state := self.base / "state").mkdir()
        os.chown(state, AGENT, AGENT)

    def give_rights(self) -> None:
        for root in (self.active, self.spare):
            opening = Opening(file_access.find_users(root, (), (AGENT, AGENT), APP, self.umask, self.gid), ())
            opening.run(root)
            assert not opening.left

    def as_app(self, work: Callable[[], Any]) -> Any:
        return run_as(APP, self.gid, [AGENT], lambda: [os.umask(self.umask), work()][1])

    def save(self, prefix: str = "") -> None:
        def work() -> None:
            for root, (name, (mode, _later)) in itertools.product((self.alone, self.active), HABITS.items()):
                (path := root / (prefix + name)).parent.mkdir(exist_ok=True)
                path.write_text(name)
                if mode:
                    (root / (prefix + name.partition("/")[0])).chmod(mode)

        self.as_app(work)

    def change_modes(self) -> None:
        def work() -> None:
            for root, (name, (_mode, later)) in itertools.product((self.alone, self.active), HABITS.items()):
                if later:
                    (root / name.partition("/")[0]).chmod(later)

        self.as_app(work)

    def scan(self, root: Path) -> Summary:
        state, tree = StateFiles(str(self.base / "state" / root.name)), Tree(NAME, str(root))
        state.directory.mkdir(parents=True, exist_ok=True)
        (state.directory / "secret").touch()
        state.write([tree], PeerKeys(addresses=("192.0.2.1",)), 22, True, RSYNC)
        tracker = Tracker(tree, state, lambda *_: None)
        tracker.process_pending_changes(0.0)
        return tracker.summary

    def find_unnamed_group(self) -> str:
        return run_as(AGENT, AGENT, [], lambda: self.scan(self.active).unnamed_group)

    def copy(self, *paths: str, fetches: bool = False, watch: Callable[[], None] | None = None) -> None:
        """Have the app open what the agent asks for. Then copy these paths, or all."""
        files = Files((Tree(NAME, str(self.active)),))
        for _depth in range(2):
            closed = run_as(AGENT, AGENT, [], lambda: self.scan(self.active).unreadable_paths)
            self.as_app(lambda closed=closed: share_private_files(files, {NAME: closed}, self.base / "state"))

        def work() -> str:
            os.umask(0o002)
            digest = self.scan(self.active).withheld
            self.scan(self.spare)
            gateway = Gateway(Path(tempfile.mkdtemp(dir=self.base / "state")), *([Fetcher] if fetches else []))
            command = build_ssh_forced_command(RSYNC, str(self.base / "state/active/files/ssh.conf"))
            Path(gateway.source.shell).write_text(
                f"#!/bin/sh\nSSH_CONNECTION='192.0.2.1 1 192.0.2.2 22' exec {command}"
            )
            shutil.copytree(self.base / "state/spare/files/withheld", gateway.state / "files/withheld")
            gateway.puller.configure([Tree(NAME, str(self.spare))], passive=not fetches)
            gateway.puller.note_withheld_lists({NAME: digest})
            if paths:  # the first pass of a role compares everything
                gateway.puller._states[NAME].needs_first_pass = False
            if watch:
                watch()
            result = gateway.pull(*paths)
            return result.error or result.partly

        assert run_as(AGENT, AGENT, [], work) == ""

    def list_readable(self, root: Path, prefix: str = "") -> set[str]:
        def work() -> list[str]:
            return [name for name in HABITS if os.access(root / (prefix + name), os.R_OK)]

        readers = {**READERS, "app": (APP, [AGENT])}
        return {f"{who}: {name}" for who, (uid, more) in readers.items() for name in run_as(uid, uid, more, work)}

    def list_faults(self, prefix: str = "") -> dict[str, list[str]]:
        wanted = self.list_readable(self.alone, prefix)
        faults = {}
        for root in (self.active, self.spare):
            readable = self.list_readable(root, prefix)
            faults[f"closed on the {root.name}"] = sorted(wanted - readable)
            faults[f"opened on the {root.name}"] = sorted(readable - wanted)
        return {what: cells for what, cells in faults.items() if cells}


@pytest.fixture
def base() -> Iterator[Path]:
    """pytest's own directories are closed to other users."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name).resolve()


@pytest.fixture
def site(base: Path) -> Site:
    """The web server reads by the app's group."""
    return Site(base)


@pytest.mark.slow
@pytest.mark.parametrize(("umask", "directory", "group"), ALL if os.environ.get("HSMX_ALL_SITES") else TYPICAL)
def test_original_and_copy_have_the_readers_of_a_single_gateway(
    base: Path, umask: str, directory: str, group: str
) -> None:
    site = Site(base, int(umask, 8), directory, GROUPS[group])
    site.give_rights()
    site.save()
    site.copy()
    site.change_modes()
    site.copy()
    faults = site.list_faults()
    if umask == "077":  # the accepted price: a file that began as a private one stays closed after `chmod 640`
        faults = {
            what: left
            for what, cells in faults.items()
            if (left := [cell for cell in cells if "opened" in what or not cell.endswith(": 640")])
        }
    assert faults == {}
    assert not site.find_unnamed_group()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["reported", "fetched", "from before the setup"])
def test_every_way_of_copying_keeps_the_readers(site: Site, how: str) -> None:
    for step in (site.save, site.give_rights) if how == "from before the setup" else (site.give_rights, site.save):
        step()
    site.copy(*(HABITS if how == "reported" else ()), fetches=how == "fetched")
    if how == "reported":  # a right of all others comes with the comparison that follows
        assert all(
            "closed" in what and cell.endswith("644") for what, cells in site.list_faults().items() for cell in cells
        )
    else:
        assert site.list_faults() == {}
    site.change_modes()
    if how != "fetched":
        site.copy()
        assert site.list_faults() == {}


def test_copy_of_a_private_file_is_closed_as_it_arrives(site: Site) -> None:
    def stop_after_transfer() -> None:
        Closing.apply = lambda *_: None  # in the agent's process only

    site.give_rights()
    site.save()
    site.copy("600", watch=stop_after_transfer)
    assert site.list_readable(site.spare) == {"app: 600"}


@pytest.mark.slow
def test_one_command_mends_a_directory_whose_default_acl_lacks_the_apps_group(site: Site) -> None:
    """That is how the ``setup`` of 0.12.0 has left it."""
    entries = f"u:{AGENT}:rwx,u:{APP}:rwx"
    for root in (site.active, site.spare):
        subprocess.run(
            ["setfacl", "-m", entries, "-m", f"d:u:{AGENT}:rwx,d:u:{APP}:rwx,d:g:{APP}:rx,d:o::-", root], check=True
        )
    files = Files((Tree(NAME, str(site.spare)),))
    site.save()
    site.copy()
    assert "server: plain" in site.list_faults()["closed on the spare"]
    assert site.find_unnamed_group() == str(SERVER)
    [finding] = file_access.check_readers(files, APP, SERVER)
    assert finding.remedy.endswith(f"files open {site.spare}")
    site.give_rights()
    assert not site.find_unnamed_group()
    assert not list(file_access.check_readers(files, APP, SERVER))
    assert "closed on the spare" not in site.list_faults()
    site.save("new-")
    site.copy()
    faults = (cell for prefix in ("", "new-") for cells in site.list_faults(prefix).values() for cell in cells)
    assert all(cell.startswith("member") for cell in faults)  # who had a right keeps it


@pytest.mark.slow
def test_one_command_cures_a_directory_that_tar_has_restored(site: Site) -> None:
    site.give_rights()
    site.save()
    site.copy()
    for root in (site.active, site.spare):
        script = "tar cf $0.tar $0 && mv $0 $0.old && tar xf $0.tar --numeric-owner"
        subprocess.run(["sh", "-ec", script, root.name], cwd=site.base, check=True)
    assert site.list_faults()
    site.give_rights()
    assert "closed on the spare" not in site.list_faults()
    site.save("new-")
    site.copy()
    assert site.list_faults() == site.list_faults("new-") == {}


def test_path_in_the_peers_list_cannot_leave_the_directory() -> None:
    text = b"".join(path + b"\0g:www-data\0" for path in (b"../key", b"/etc", b"a/./b", b"", b"scan\n1")) + b"cut"
    assert parse_list(text) == {b"scan\n1": ("g:www-data",)}
