"""``files open`` opens what is closed to the agent in a shared directory, and nothing else."""

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.cli.files_open import find_tree
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.files import opening
from flask_hsmx_cluster.files.config import Files, Tree
from flask_hsmx_cluster.files.disk import acl
from flask_hsmx_cluster.files.disk.readers import read_recorded
from flask_hsmx_cluster.files.opening import Opening, Users

AGENT, SERVER, STRANGER = 60001, 60002, 60003
pytestmark = pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("setfacl"), reason="needs root and acl")


@pytest.fixture
def portal() -> Iterator[Path]:
    """A shared directory as ``setup`` leaves it. pytest's own directories are closed to other users."""
    with TemporaryDirectory() as base:
        Path(base).chmod(0o755)
        (portal := Path(base).resolve() / "app" / "portal").mkdir(parents=True)
        entries = f"u:{AGENT}:rwx,d:u:{AGENT}:rwx,d:g:{SERVER}:rx"
        subprocess.run(["setfacl", "-m", entries, portal], check=True)
        yield portal


def run(portal: Path, *, restores_readers: bool = False, later_s: int = 1) -> Opening:
    """Run the command, a second after the files were made."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(opening, "time", SimpleNamespace(time_ns=lambda: time.time_ns() + later_s * 10**9))
        work = Opening(Users(AGENT, AGENT), ("*.tmp",), 1, restores_readers)
        work.run(portal)
    return work


def may(user: int, right: str, path: Path) -> bool:
    """Ask the kernel."""
    return not subprocess.run(["test", f"-{right}", path], user=user, group=user, extra_groups=[]).returncode


def make(path: Path, mode: int = 0o600) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    path.chmod(mode)
    return path


def read_stamps(*paths: Path) -> list[tuple[int, int]]:
    return [(path.lstat().st_ctime_ns, path.lstat().st_mode) for path in paths]


@pytest.mark.slow
def test_one_run_opens_a_whole_theme_and_the_way_to_it(portal: Path) -> None:
    page = make(portal / "theme/lang/odd \n\udce9")
    (moved := portal.parent / "moved").mkdir()
    make(moved / "page")
    moved = moved.rename(portal / "moved")
    for folder, mode in ((page.parent, 0o700), (portal / "theme", 0o555), (portal, 0o755), (portal.parent, 0o700)):
        folder.chmod(mode)
    work = run(portal)
    assert not work.left
    assert all(may(AGENT, "w", folder) for folder in (portal, portal / "theme", page.parent, moved))
    assert all(may(AGENT, "r", file) for file in (page, moved / "page"))
    assert not may(AGENT, "r", portal.parent)
    assert (portal / "theme").stat().st_mode & 0o700 == 0o700
    assert {(path.stat().st_uid, path.stat().st_gid) for path in work.opened} == {(0, 0)}
    assert not run(portal).opened


@pytest.mark.slow
def test_only_the_agent_gains_a_right(portal: Path) -> None:
    scan, blocked = make(portal / "scan"), make(portal / "blocked", 0)
    moved = make(portal.parent / "moved").rename(portal / "moved")
    (portal / "theme").mkdir(0o755)
    run(portal)
    assert [user for user in (AGENT, SERVER, STRANGER) for file in (scan, moved) if may(user, "r", file)] == [AGENT] * 2
    assert blocked.stat().st_mode & 0o700 == 0
    assert not any(may(user, "w", path) for user in (SERVER, STRANGER) for path in (scan, portal / "theme"))


def test_open_entries_and_what_is_not_shared_stay_untouched(portal: Path) -> None:
    secret = make(portal.parent / "outside/secret")
    secret.parent.chmod(0o700)
    (portal / "link").symlink_to(secret)
    (portal / "up").symlink_to(secret.parent)
    os.mkfifo(portal / "pipe", 0o600)
    by_group = make(portal.parent / "by_group", 0o640).rename(portal / "by_group")
    os.chown(by_group, -1, AGENT)
    excluded = [make(portal / name) for name in ("site.KEY", "draft.tmp", "ssl/x", "old.tmp/x")]
    (portal / "ssl").chmod(0o700)
    excluded.append(make(portal / "too large"))
    os.truncate(excluded[-1], 2**20 + 1)
    others = [make(portal / "logo", 0o644), by_group, secret, secret.parent, portal / "pipe", portal / "ssl", portal]
    before = read_stamps(*excluded, *others)
    work = run(portal)
    assert (work.opened, work.left) == ([], {})
    assert read_stamps(*excluded, *others) == before


@pytest.mark.slow
@pytest.mark.parametrize(("other", "is_opened"), [("theme/twin", True), ("../secret", False), ("site.key", False)])
def test_file_with_hard_links_is_opened_only_if_all_its_names_are_shared(
    portal: Path, other: str, is_opened: bool
) -> None:
    (portal / "hard").hardlink_to(make(portal / other))
    work = run(portal)
    assert may(AGENT, "r", portal / "hard") == is_opened
    assert list(work.left) == ([] if is_opened else [portal / "hard"])


def test_hard_links_that_change_during_the_run_are_not_counted(portal: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(opening, "_CTIME_LAG_NS", 3600 * 10**9)
    (portal / "hard").hardlink_to(make(portal / "twin"))
    assert len(run(portal, later_s=0).left) == 2
    assert not may(AGENT, "r", portal / "hard")


@pytest.mark.parametrize("replacement", [None, "file"])
def test_hard_link_that_is_removed_once_it_is_held_opens_nothing(
    portal: Path, monkeypatch: pytest.MonkeyPatch, replacement: str | None
) -> None:
    secret = make(portal.parent / "secret")
    (hard := portal / "hard").hardlink_to(secret)
    fstat = os.fstat

    def remove_first(descriptor: int) -> os.stat_result:
        if os.path.samestat(fstat(descriptor), secret.stat()):
            hard.unlink()
            if replacement:
                hard.touch()
        return fstat(descriptor)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fstat", remove_first)
        assert not run(portal).opened
    assert not may(AGENT, "r", secret)


def test_folder_that_becomes_a_link_meanwhile_opens_nothing_else(portal: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    secret = make(portal.parent / "outside/secret")
    secret.parent.chmod(0o700)
    (portal / "theme").mkdir(0o700)
    before = read_stamps(secret, secret.parent)
    write = acl.write

    def swap_first(path: str, entries: acl.Acl) -> None:
        (portal / "theme").rename(portal / "moved")
        (portal / "theme").symlink_to(secret.parent)
        write(path, entries)

    monkeypatch.setattr(acl, "write", swap_first)
    run(portal)
    assert read_stamps(secret, secret.parent) == before
    assert may(AGENT, "w", portal / "moved")


@pytest.mark.parametrize("linked", ["app", "app/portal"])
def test_link_in_the_given_path_is_not_followed(portal: Path, linked: str) -> None:
    make(portal / "scan")
    link = portal.parents[1] / linked
    link.symlink_to(link.rename(link.with_name("elsewhere")))
    work = run(portal)
    assert not work.opened
    assert str(portal.resolve()) in work.left[link]


def test_only_a_shared_directory_can_be_named(portal: Path) -> None:
    (link := portal.with_name("link")).symlink_to(portal)
    files = Files((Tree("portal", str(link), ("*.tmp",)),))
    assert find_tree(files, str(portal)).exclude == ("*.tmp",)
    with pytest.raises(RequestRefused, match="is not a shared directory"):
        find_tree(files, str(portal.parent))


@pytest.mark.parametrize(
    ("links", "declared"),
    [
        ({"link": "portal"}, "link"),
        ({"link": "../app"}, "link/portal"),
        ({"roots": "link", "link": "/{app}/portal"}, "roots"),
    ],
)
def test_a_users_link_is_followed_only_to_that_users_directory(
    portal: Path, links: dict[str, str], declared: str
) -> None:
    for name, target in links.items():
        portal.with_name(name).symlink_to(target.format(app=portal.parent))
    os.lchown(portal.with_name("link"), STRANGER, STRANGER)
    files = Files((Tree("portal", f"{portal.parent}/{declared}"),))
    with pytest.raises(RequestRefused, match="belongs neither to root nor") as refusal:
        find_tree(files, str(portal))
    os.chown(portal, STRANGER, -1)
    assert find_tree(files, str(portal)).path == str(portal)
    os.chown(portal, SERVER, -1)
    subprocess.run(refusal.value.remedy.split("`")[1], shell=True, check=True)
    assert find_tree(files, str(portal)).path == str(portal)


@pytest.mark.parametrize("target", ["link", "missing"])
def test_a_link_that_leads_nowhere_is_refused(portal: Path, target: str) -> None:
    (link := portal.with_name("link")).symlink_to(target)
    with pytest.raises(RequestRefused, match=f"Cannot open {link}: "):
        find_tree(Files((Tree("portal", str(link)),)), str(link))


@pytest.mark.slow
def test_readers_get_back_what_version_0_9_has_cut(portal: Path) -> None:
    photo, key, intact = make(portal / "month/photo"), make(portal / "site.key"), make(portal / "intact", 0o640)
    for path, rights in ((photo, "r"), (key, "r"), (photo.parent, "rwx")):
        subprocess.run(["setfacl", "--set", f"u::rwx,u:{AGENT}:{rights},g::-,o::-", path], check=True)
    moved = make(portal.parent / "moved", 0o640).rename(portal / "moved")
    os.chown(moved, -1, AGENT)
    before = read_stamps(key, intact)
    assert not run(portal).opened
    assert set(run(portal, restores_readers=True).opened) == {photo, photo.parent, moved}
    assert may(SERVER, "r", photo)
    assert may(SERVER, "r", moved)
    assert not may(SERVER, "w", photo.parent)
    assert not may(STRANGER, "r", photo)
    assert read_stamps(key, intact) == before


@pytest.mark.parametrize(("uploads", "exports", "is_reader"), [(3, 1, False), (1, 3, True)])
def test_another_group_is_a_usual_reader_only_if_it_reads_most_files(
    portal: Path, uploads: int, exports: int, is_reader: bool
) -> None:
    for number, group in enumerate([SERVER] * uploads + [STRANGER] * exports):
        path = make(portal / str(number), 0o640)
        os.chown(path, -1, group)
        os.utime(path, (number, number))
    Opening(Users(AGENT, AGENT, app_gid=SERVER), ()).run(portal)
    assert read_recorded(str(portal)) == [(acl.GROUP, STRANGER)] * is_reader
    assert not may(STRANGER, "r", make(portal / "new", 0o640))
