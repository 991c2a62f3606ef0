"""The web app opens its files and directories in a shared directory to the agent, and nothing else."""

import os
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import quote

import pytest

from flask_hsmx_cluster.files.config import Files, Tree
from flask_hsmx_cluster.files.private_files import share_private_files


@pytest.fixture
def portal(tmp_path: Path) -> Path:
    (tmp_path / "portal").mkdir()
    return tmp_path / "portal"


def share(portal: Path, path: str) -> None:
    files = Files((Tree("portal", str(portal), ("*.tmp",)),))
    share_private_files(files, {"portal": [quote(os.fsencode(path))]}, portal.parent)


@pytest.mark.parametrize("name", ["logo.png", "100% caf\udce9"])
def test_renamed_temporary_file_becomes_readable_for_the_agent(portal: Path, name: str) -> None:
    with tempfile.NamedTemporaryFile(dir=portal, delete=False) as file:
        os.replace(file.name, portal / name)
    share(portal, name)
    assert (portal / name).stat().st_mode & 0o7777 == 0o1670


def test_file_that_another_group_may_read_keeps_that_group(portal: Path) -> None:
    logo = portal / "logo.png"
    logo.touch()
    logo.chmod(0o640)
    before = logo.stat()
    agent_group = before.st_gid + 1
    state_dir = SimpleNamespace(stat=lambda: SimpleNamespace(st_uid=60001, st_gid=agent_group))
    share_private_files(Files((Tree("portal", str(portal), ()),)), {"portal": ["logo.png"]}, state_dir)
    assert (logo.stat().st_gid, logo.stat().st_mode) == (before.st_gid, before.st_mode)
    assert struct.pack("<HHI", 8, 4, agent_group) in os.getxattr(logo, "system.posix_acl_access")


def test_renamed_temporary_directory_becomes_usable_for_the_agent(portal: Path) -> None:
    os.replace(tempfile.mkdtemp(dir=portal), portal / "theme")
    share(portal, "theme")
    assert (portal / "theme").stat().st_mode & 0o777 == 0o770


@pytest.mark.parametrize(
    "path", ["../secret", "{outside}/secret", "link", "up/secret", "hard", "site.key", "draft.tmp", "ssl/x", "", "a\0"]
)
def test_nothing_is_shared_that_is_not_copied(portal: Path, path: str) -> None:
    outside = portal.parent
    (portal / "ssl").mkdir()
    private = [outside / "secret", outside / "linked", portal / "site.key", portal / "draft.tmp", portal / "ssl" / "x"]
    for file in private:
        file.touch(0o600)
    (portal / "link").symlink_to(outside / "secret")
    (portal / "up").symlink_to(outside)
    (portal / "hard").hardlink_to(outside / "linked")
    share(portal, path.format(outside=outside))
    assert {file.stat().st_mode & 0o777 for file in private} == {0o600}


AGENT = 60001
needs_acl = pytest.mark.skipif(not shutil.which("setfacl"), reason="not installed: acl")


def share_with_agent(portal: Path, path: str, exclude: tuple[str, ...] = ()) -> None:
    state_dir = SimpleNamespace(stat=lambda: SimpleNamespace(st_uid=AGENT, st_gid=portal.stat().st_gid))
    share_private_files(Files((Tree("portal", str(portal), exclude),)), {"portal": [path]}, state_dir)


def set_up_access(portal: Path) -> None:
    entries = ",".join(
        f"{kind}{entry}:rwx" for kind in ("", "d:") for entry in (f"u:{AGENT}", "u:60002", "g:", "g:60003")
    )
    subprocess.run(["setfacl", "-m", entries, portal], check=True)


def read_acl(path: Path) -> set[str]:
    command = ["getfacl", "--access", "--numeric", "--omit-header", "--no-effective", path]
    return set(subprocess.run(command, check=True, capture_output=True, text=True).stdout.split())


READERS = "user:60002:r-x group::r-x group:60003:r-x"


@needs_acl
@pytest.mark.parametrize(
    ("mode", "others"),
    [
        (0o755, f"{READERS} other::r-x"),
        (0o750, f"{READERS} other::---"),
        (0o555, f"{READERS} other::r-x"),
        (0o311, "user:60002:--x group::--x group:60003:--x other::--x"),
        (0o700, "group::--- other::---"),
        (0o705, "group::--- other::r-x"),
    ],
)
def test_closed_shared_directory_is_opened_to_the_agent_and_its_owner_alone(
    portal: Path, mode: int, others: str
) -> None:
    set_up_access(portal)
    portal.chmod(mode)
    share_with_agent(portal, ".", exclude=(".*",))
    assert read_acl(portal) == {"user::rwx", f"user:{AGENT}:rwx", "mask::rwx", *others.split()}


@needs_acl
@pytest.mark.parametrize("mode", [0o755, 0o750, 0o555])
def test_readers_of_an_opened_folder_lose_only_the_right_to_write(portal: Path, mode: int) -> None:
    set_up_access(portal)
    (portal / "2027-01").mkdir()
    (portal / "2027-01").chmod(mode)
    share_with_agent(portal, "2027-01")
    entries = {entry for entry in read_acl(portal / "2027-01") if not entry.startswith("other")}
    assert entries == {"user::rwx", f"user:{AGENT}:rwx", "mask::rwx", *READERS.split()}
    assert (portal / "2027-01").stat().st_mode & 0o007 == mode & 0o007


@needs_acl
@pytest.mark.parametrize(("mode", "rights"), [(0o600, "r--"), (0o700, "rwx")], ids=["file", "folder"])
def test_private_entry_is_opened_to_the_agent_alone(portal: Path, mode: int, rights: str) -> None:
    set_up_access(portal)
    (portal / "scan").touch(mode) if mode == 0o600 else (portal / "scan").mkdir(mode)
    share_with_agent(portal, "scan")
    entries = {entry for entry in read_acl(portal / "scan") if not entry.startswith("user::")}
    assert entries == {
        f"user:{AGENT}:{rights}",
        "mask::rwx",
        "group::---",
        "other::---",
        f"user:{os.geteuid()}:---",
    }


@pytest.mark.parametrize("mode", [0o755, 0o555])
def test_directory_of_the_agents_group_is_opened_by_its_mode(portal: Path, mode: int) -> None:
    (portal / "month").mkdir(mode)
    share(portal, "month")
    assert (portal / "month").stat().st_mode & 0o777 == 0o775


def test_directory_that_becomes_a_link_meanwhile_opens_nothing_else(
    portal: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    secret = portal.parent / "secret"
    for directory in (secret, portal / "month"):
        directory.mkdir(0o700)
    fstat = os.fstat

    def swap(descriptor: int) -> os.stat_result:
        if os.path.samestat(fstat(descriptor), (portal / "month").lstat()):
            (portal / "month").rename(portal / "moved")
            (portal / "month").symlink_to(secret)
        return fstat(descriptor)

    with monkeypatch.context() as patched:
        patched.setattr(os, "fstat", swap)
        share(portal, "month")
    assert [path.stat().st_mode & 0o777 for path in (secret, portal / "moved")] == [0o700, 0o770]
