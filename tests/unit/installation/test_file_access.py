"""The ACL entries that ``setup`` gives to real files."""

import os
import pwd
from pathlib import Path
from subprocess import check_call, check_output

import pytest

from flask_hsmx_cluster.files.disk import acl
from flask_hsmx_cluster.files.disk.readers import read_recorded
from flask_hsmx_cluster.files.opening import Opening
from flask_hsmx_cluster.installation import file_access, processes

AGENT, GROUP = "54321", 54322


def grant(directory: Path, *exclude: str, web_uid: int = os.getuid(), umask: int | None = None) -> None:
    users = file_access.find_users(directory, exclude, (int(AGENT), int(AGENT)), web_uid, umask, GROUP)
    Opening(users, exclude).run(directory)


def read_acl(path: Path) -> str:
    return check_output(["getfacl", "-cnp", path], text=True)


def test_setups_command_creates_a_missing_directory_for_the_app(tmp_path: Path) -> None:
    uid, gid = os.getuid(), os.getgid()
    [command] = file_access.list_commands(tmp_path / "site/uploads", ["*.tmp"], AGENT, uid, 0o027, gid)
    check_call(command)
    assert {f"default:user:{AGENT}:rwx", "other::---", "default:other::---"} <= set(
        read_acl(tmp_path / "site/uploads").split()
    )


@pytest.mark.parametrize(("path", "is_read_only"), [("/srv/old portal/theme", False), ("/srv/portal", True)])
def test_replaced_directory_is_read_only_in_the_agents_unit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, is_read_only: bool
) -> None:
    monkeypatch.setattr(processes, "PROC", tmp_path)
    (tmp_path / "5").mkdir()
    (tmp_path / "5/mountinfo").write_text(
        "1 0 8:1 / / ro,relatime - ext4 /dev/sda1 rw\n2 1 8:1 /x /srv/old\\040portal rw,relatime - ext4 /dev/sda1 rw\n"
    )
    assert processes.is_read_only_for(5, Path(path)) is is_read_only


def test_excluded_names_are_left_alone(tmp_path: Path) -> None:
    root = tmp_path / "certs"  # only the names below it count
    for name in ("logo.png", "PMS.Key", ".ssh/config", "private/token"):
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).touch(0o600)
    (root / "link").symlink_to("PMS.Key")
    grant(root, "priv*")
    assert [path.name for path in root.rglob("*") if AGENT in read_acl(path)] == ["logo.png"]
    assert len(list(file_access._list_owners(root, ["priv*"]))) == 1


def test_the_apps_group_can_read_new_files_and_gains_nothing_by_a_second_setup(tmp_path: Path) -> None:
    tmp_path.chmod(0o750)
    grant(tmp_path)
    grant(tmp_path)
    (tmp_path / "new").touch()
    assert {"group::r-x", "mask::rw-"} <= set(read_acl(tmp_path / "new").split())
    assert read_recorded(str(tmp_path)) == [(acl.GROUP, GROUP)]


@pytest.mark.parametrize("mode", [0o711, 0o755, 0o777])
def test_others_who_may_enter_a_directory_can_only_read_its_new_files(tmp_path: Path, mode: int) -> None:
    tmp_path.chmod(mode)
    grant(tmp_path)
    (tmp_path / "new").touch()
    assert "other::r--" in read_acl(tmp_path / "new").split()


@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize(
    ("umask", "group", "others"), [(0o077, False, False), (0o027, True, False), (0o022, True, True)]
)
def test_new_files_stay_closed_to_whom_the_apps_umask_closed_them(
    tmp_path: Path, umask: int, group: bool, others: bool, is_known: bool
) -> None:
    (folder := tmp_path / "room").mkdir()
    tmp_path.chmod(0o755)
    if not is_known:
        (tmp_path / "first").touch(0o666 & ~umask)
    for _ in range(2):
        grant(tmp_path, umask=umask if is_known else None)
    (folder / "new").touch()
    entries = read_acl(folder / "new").split()
    assert any(entry.startswith("group:") and ":r" in entry for entry in entries) is group
    assert ("other::r--" in entries) is others


@pytest.mark.parametrize(
    ("mode", "is_in_group", "may_write"),
    [(0o777, False, True), (0o775, True, True), (0o775, False, False), (0o750, True, False)],
)
def test_app_that_writes_another_users_directory_may_change_the_copies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: int, is_in_group: bool, may_write: bool
) -> None:
    web_uid = pwd.getpwnam("daemon").pw_uid
    monkeypatch.setattr(os, "getgrouplist", lambda *_: [tmp_path.stat().st_gid] if is_in_group else [])
    tmp_path.chmod(mode)
    (tmp_path / "stray").mkdir()
    (tmp_path / "stray").chmod(0o777)
    for _ in range(2):  # a second setup grants nothing more
        grant(tmp_path, web_uid=web_uid)
    (tmp_path / "copy").touch()
    assert (f"user:{web_uid}:rw" in read_acl(tmp_path / "copy")) == may_write
