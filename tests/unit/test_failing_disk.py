"""A file that cannot be looked at does not count as missing."""

from collections.abc import Callable
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.node.recovery_mode import archive_store
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.files.control.keys import has_file_sync_keys
from flask_hsmx_cluster.replication.config import CREDENTIALS, database_is_prepared
from tests.support.failing_disk import fail_to_stat


@pytest.mark.parametrize(("ask", "name"), [(database_is_prepared, CREDENTIALS), (has_file_sync_keys, "files/key")])
def test_agent_does_not_conclude_that_nothing_is_shared(tmp_path: Path, ask: Callable[[str], bool], name: str) -> None:
    assert not ask(str(tmp_path))
    with fail_to_stat(tmp_path / name), pytest.raises(OSError, match="Input/output"):
        ask(str(tmp_path))


def test_damaged_store_is_not_reported_as_archived(tmp_path: Path) -> None:
    with fail_to_stat(tmp_path / "node.sqlite"), pytest.raises(RequestRefused, match="cannot be renamed"):
        archive_store(tmp_path)
