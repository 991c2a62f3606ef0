"""The active term in shared memory. Foreign or malformed content is ignored."""

import json
import os
import shutil
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.decision.model import MAX_TERM
from flask_hsmx_cluster.core.heartbeat import startup
from flask_hsmx_cluster.core.heartbeat.startup import ActiveTerm, ActiveTermFile
from flask_hsmx_cluster.core.linux.clock import machine_boot_id


@pytest.fixture
def memory(tmp_path: Path) -> ActiveTermFile:
    return ActiveTermFile(tmp_path / "term")


def make_term(term: int, asked: bool = False) -> ActiveTerm:
    return ActiveTerm(term, "node", "cluster", asked)


def recall_term(memory: ActiveTermFile) -> ActiveTerm | None:
    return memory.recall("node", "cluster")


def test_term_file_keeps_the_last_active_term_until_it_is_cleared(memory: ActiveTermFile) -> None:
    assert recall_term(memory) is None
    memory.remember(make_term(7))
    memory.remember(make_term(9, asked=True))
    assert recall_term(ActiveTermFile(memory.path)) == make_term(9, asked=True)
    assert [path.name for path in memory.path.parent.iterdir()] == ["term"], "nothing is left beside it"
    memory.forget()
    memory.forget()
    assert recall_term(memory) is None


def test_active_term_stored_before_a_reboot_is_ignored(memory: ActiveTermFile, monkeypatch: pytest.MonkeyPatch) -> None:
    memory.remember(make_term(7))
    monkeypatch.setattr(startup, "machine_boot_id", lambda: "another boot")
    assert recall_term(ActiveTermFile(memory.path)) is None


def test_term_of_another_cluster_or_node_is_ignored(memory: ActiveTermFile) -> None:
    memory.remember(make_term(7))
    assert memory.recall("node", "another") is memory.recall("another", "cluster") is None
    assert recall_term(memory) == make_term(7)


def make_term_json(**other: object) -> str:
    return json.dumps({**asdict(make_term(7)), "boot_id": machine_boot_id(), **other})


@pytest.mark.parametrize(
    "written",
    [
        "",
        "7",
        "[]",
        "{",
        "\0" * 300,
        "[" * 200,
        make_term_json()[:-1],
        make_term_json(term=0),
        make_term_json(term=-1),
        make_term_json(term=MAX_TERM + 1),
        make_term_json(term=True),
        make_term_json(term=7.0),
        make_term_json(term="7"),
        make_term_json(asked=1),
        make_term_json(boot_id=""),
    ],
)
def test_malformed_term_file_is_ignored(memory: ActiveTermFile, written: str) -> None:
    memory.path.write_text(written)
    assert recall_term(memory) is None


def test_failed_write_of_the_term_file_removes_the_previously_stored_term(
    memory: ActiveTermFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    memory.remember(make_term(7))
    monkeypatch.setattr("os.fsync", lambda _descriptor: (_ for _ in ()).throw(OSError(5, "Input/output error")))
    with pytest.raises(OSError):
        memory.remember(make_term(8))
    assert recall_term(memory) is None


def test_full_shared_memory_leaves_no_term_file(memory: ActiveTermFile, monkeypatch: pytest.MonkeyPatch) -> None:
    memory.remember(make_term(7))
    with monkeypatch.context() as full:
        full.setattr(Path, "replace", lambda *_: (_ for _ in ()).throw(OSError(28, "No space left on device")))
        with pytest.raises(OSError):
            memory.remember(make_term(8))
    assert list(memory.path.parent.iterdir()) == []


# Where it is: anybody may write into shared memory ------------------------------------------------------------------


@pytest.fixture
def shared(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    shared = tmp_path / "shm"
    shared.mkdir()
    monkeypatch.setattr(startup, "SHARED_MEMORY", shared)
    return shared


def gateway(place: Path, name: str = "a") -> Path:
    (place / name).mkdir(exist_ok=True)
    return place / name


def test_gateways_on_one_machine_have_separate_term_files(tmp_path: Path, shared: Path) -> None:
    here = gateway(tmp_path)
    second = gateway(tmp_path, "b")
    ActiveTermFile.of(here).remember(make_term(7))
    assert recall_term(ActiveTermFile.of(here)) == make_term(7)
    assert recall_term(ActiveTermFile.of(second)) is None
    assert [path.stat().st_mode & 0o777 for path in shared.iterdir()] == [0o700, 0o700]


def test_shared_memory_directory_name_is_unpredictable(tmp_path: Path, shared: Path) -> None:
    names = set()
    for _ in range(2):
        state = gateway(tmp_path)
        ActiveTermFile.of(state).remember(make_term(7))
        names |= {path.name for path in shared.iterdir()}
        shutil.rmtree(state)
    assert len(names) == 2


def create_world_writable_directory(path: Path) -> None:
    path.mkdir()
    path.chmod(0o777)


def create_directory_of_other_user(path: Path) -> None:
    path.mkdir(0o700)
    os.chown(path, 12345, -1)


def create_symlinked_directory(path: Path) -> None:
    (path.parent / "elsewhere").mkdir(0o700)
    path.symlink_to("elsewhere")


@pytest.mark.parametrize(
    "taken",
    [
        create_world_writable_directory,
        create_symlinked_directory,
        Path.touch,
        pytest.param(
            create_directory_of_other_user,
            marks=pytest.mark.skipif(os.geteuid() != 0, reason="only root may give files away"),
        ),
    ],
)
def test_shared_memory_directory_owned_by_another_user_is_not_used(
    tmp_path: Path, shared: Path, taken: Callable[[Path], None]
) -> None:
    """After a reboot, any user may know the directory's previous name."""
    state = gateway(tmp_path)
    ActiveTermFile.of(state).remember(make_term(6))
    [known] = shared.iterdir()
    shutil.rmtree(known) if known.is_dir() else known.unlink()
    taken(known)
    ActiveTermFile.of(state).remember(make_term(7))
    assert recall_term(ActiveTermFile.of(state)) == make_term(7)
    assert not known.is_dir() or list(known.iterdir()) == []


def test_an_agent_without_shared_memory_starts(tmp_path: Path, shared: Path, caplog: pytest.LogCaptureFixture) -> None:
    shared.rmdir()
    memory = ActiveTermFile.of(gateway(tmp_path))
    assert "will release the virtual IPs" in caplog.text
    assert recall_term(memory) is None
    memory.forget()
    with pytest.raises(OSError):
        memory.remember(make_term(7))
