"""The saved configuration: who may read it, and whose file an agent trusts."""

import os
import shutil
import stat
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.agent_config import AgentConfig
from flask_hsmx_cluster.installation import unit
from flask_hsmx_cluster.installation.agent_paths import find_state_dir
from flask_hsmx_cluster.startup.config import (
    LAST_GOOD,
    NEXT,
    AppConfig,
    consume_config_from_previous_agent,
    read_saved_config,
)

STRANGER = 54321
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")


@pytest.fixture
def saved(tmp_path: Path) -> AppConfig:
    agent = AgentConfig(str(tmp_path), str(tmp_path / "agent.sock"), "1", database_url="postgresql://a:secret@/a")
    config = AppConfig(agent, {"PGPASSWORD": "secret"})
    config.save(LAST_GOOD)
    return config


def test_saved_configuration_is_complete_and_private(saved: AppConfig, tmp_path: Path) -> None:
    assert read_saved_config(tmp_path) == saved
    assert stat.S_IMODE((tmp_path / LAST_GOOD).stat().st_mode) == 0o600
    assert "secret" not in repr(saved)


def test_an_unchanged_configuration_is_not_written_again(saved: AppConfig, tmp_path: Path) -> None:
    inode = (tmp_path / LAST_GOOD).stat().st_ino
    saved.save(LAST_GOOD)
    assert (tmp_path / LAST_GOOD).stat().st_ino == inode


@pytest.mark.usefixtures("saved")
@pytest.mark.parametrize(("name", "mode"), [(LAST_GOOD, 0o620), (LAST_GOOD, 0o602), (".", 0o770), (".", 0o707)])
def test_file_writable_by_others_is_ignored(
    tmp_path: Path, name: str, mode: int, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / name).chmod(mode)
    assert read_saved_config(tmp_path) is None
    assert read_saved_config(tmp_path, to_run=False) is None
    assert "another user could have written it" in caplog.text


@as_root
@pytest.mark.usefixtures("saved")
@pytest.mark.parametrize("names", [[LAST_GOOD], ["."], [".", LAST_GOOD]])
def test_root_agent_ignores_a_config_owned_by_another_user(tmp_path: Path, names: list[str]) -> None:
    for name in names:
        os.chown(tmp_path / name, STRANGER, -1)
    assert read_saved_config(tmp_path) is None


@as_root
def test_root_command_reads_only_a_file_owned_by_the_directory_owner(saved: AppConfig, tmp_path: Path) -> None:
    os.chown(tmp_path / LAST_GOOD, STRANGER, -1)
    assert read_saved_config(tmp_path, to_run=False) is None
    os.chown(tmp_path, STRANGER, -1)
    assert read_saved_config(tmp_path, to_run=False) == saved


@pytest.mark.usefixtures("saved")
def test_saved_config_is_ignored_if_it_is_a_symlink_a_pipe_or_from_another_directory(tmp_path: Path) -> None:
    (tmp_path / NEXT).symlink_to(LAST_GOOD)
    assert read_saved_config(tmp_path, NEXT) is None
    os.mkfifo(tmp_path / "pipe", 0o600)
    assert read_saved_config(tmp_path, "pipe") is None
    (tmp_path / "copy").mkdir(0o700)
    shutil.copy(tmp_path / LAST_GOOD, tmp_path / "copy")
    assert read_saved_config(tmp_path / "copy") is None


@pytest.mark.parametrize("content", [b"", b"\xff\0", b"[]", b'{"agent": {}}', b"[" * 100_000], ids=range(5))
def test_a_damaged_file_is_ignored_and_replaced(saved: AppConfig, tmp_path: Path, content: bytes) -> None:
    (tmp_path / LAST_GOOD).write_bytes(content)
    assert read_saved_config(tmp_path) is None
    saved.save(LAST_GOOD)
    assert read_saved_config(tmp_path) == saved


def test_failure_to_save_the_configuration_is_logged_and_not_raised(
    saved: AppConfig, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / NEXT).mkdir()
    saved.save(NEXT)
    assert "cannot be written" in caplog.text


def test_configuration_left_for_the_next_agent_is_used_for_one_start_only(saved: AppConfig, tmp_path: Path) -> None:
    saved.save(NEXT)
    assert consume_config_from_previous_agent(tmp_path) == saved
    assert consume_config_from_previous_agent(tmp_path) is None


@pytest.mark.parametrize("state_dir", ["/var/lib/hsmx-cluster", "/var/lib/other", "/data/state", '/data/a "b" 100%'])
def test_state_directory_is_read_from_the_systemd_unit(
    state_dir: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("HSMX_CLUSTER_STATE_DIR", raising=False)
    monkeypatch.setattr(unit, "INSTALLED", tmp_path / "unit")
    assert find_state_dir() == Path("/var/lib/hsmx-cluster")
    unit.INSTALLED.write_text(unit.render(unit.Site("app", ("flask",), state_dir, writes=("/srv/files",))))
    assert find_state_dir() == Path(state_dir)
    monkeypatch.setenv("HSMX_CLUSTER_STATE_DIR", "/named")
    assert find_state_dir() == Path("/named")
