"""The agent lists archives of files, deletes only the one that is named, and names them when the disk is full."""

import shutil
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.archives import agent, api
from flask_hsmx_cluster.archives.agent import ArchivesManager
from flask_hsmx_cluster.core.health.alarms import Alarm
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.files.state_files import StateFiles
from tests.unit.gateways import Gateway, World


def make_archive(gateway: Gateway, size: int, is_unfetched: bool = False) -> Path:
    path = StateFiles(gateway.config.state_dir).choose_archive_path("portal", is_unfetched)
    (path / "room").mkdir(parents=True)
    with (path / "room" / "invoice.pdf").open("wb") as file:
        file.truncate(size)
    return path


@pytest.mark.slow
def test_list_prefers_only_copies_and_large_archives(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agent, "MAX_LISTED", 2)
    for size in (1, 30, 20):
        make_archive(world.b, size, is_unfetched=size == 1)
    found = world.a.agent.get(ArchivesManager).list_archives(api.ListFileArchives(node=world.b.agent.cluster.node_id))
    assert [(each["files"], each["bytes"], each["unfetched"]) for each in found["archives"]] == [
        (1, 30, False),
        (1, 1, True),
    ]
    assert found["more"] == 1
    assert all(each["kept_at"].endswith("+00:00") for each in found["archives"])


@pytest.mark.slow
def test_archive_names_its_first_files_and_bears_the_date_of_its_latest(world: World) -> None:
    path = make_archive(world.a, 1)
    path = path.rename(path.with_name("000001-2001-02-03T04.05.06Z"))
    for name in "dcba":
        (path / name).touch()
    [archive] = world.a.agent.get(ArchivesManager).list_local_archives()["archives"]
    assert archive["examples"] == ["a", "b", "c"]
    assert datetime.fromisoformat(archive["kept_at"]).timestamp() == int((path / "a").stat().st_ctime)


def test_only_a_whole_archive_can_be_deleted(world: World) -> None:
    manager = world.a.agent.get(ArchivesManager)
    kept, unwanted = make_archive(world.a, 1), make_archive(world.a, 2)
    (unwanted / "link").symlink_to(kept)
    (kept.parent / "000009-link").symlink_to(kept)
    (kept.parent / "notes").mkdir()
    for name in ("", "portal", "portal/..", "portal/notes", "portal/000009-link", f"portal/{kept.name}/room"):
        with pytest.raises(RequestRefused, match="no archived data"):
            manager.delete_archive(api.DeleteFileArchive(name=name))
    manager.delete_archive(api.DeleteFileArchive(name=f"portal/{unwanted.name}"))
    assert not unwanted.exists()
    assert (kept / "room" / "invoice.pdf").exists()


@pytest.mark.parametrize(("size", "free", "is_named"), [(60, 1, True), (1, 1, False), (60, 900_000, False)])
def test_alarm_of_a_full_disk_names_large_archives_on_it(
    world: World, monkeypatch: pytest.MonkeyPatch, size: int, free: int, is_named: bool
) -> None:
    make_archive(world.a, size * 10**6)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: SimpleNamespace(total=10**12, free=free * 10**6))
    world.a.agent.get(ArchivesManager).watch_disk()
    full = Alarm("disk", "warning", "The disk is nearly full.", "Free some space.").as_dict()
    alarm, *_others = world.a.agent.status.list_own_alarms({"alarms": [full]})
    assert alarm["remedy"].startswith("Free some space.")
    assert ("Archived files take up 60 MB" in alarm["remedy"]) is is_named
