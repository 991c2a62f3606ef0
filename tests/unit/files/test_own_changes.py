"""Which differences between two gateways' files are this gateway's own changes."""

from __future__ import annotations

from pathlib import Path

import pytest

from flask_hsmx_cluster.files.own_changes import OwnChanges


@pytest.mark.parametrize(
    ("written", "is_active", "is_alone", "after_boot", "is_changed"),
    [
        pytest.param("new", True, False, "new", True, id="not copied yet"),
        pytest.param("new", True, False, None, True, id="not scanned yet"),
        pytest.param("common", True, True, "new", True, id="written while the peer was away"),
        pytest.param("common", True, True, "common", False, id="unchanged while the peer was away"),
        pytest.param("common", True, False, "emptied", False, id="copied, then emptied by the power cut"),
        pytest.param("new", True, False, "emptied", False, id="emptied before it was copied"),
        pytest.param("new", False, True, "new", False, id="changed on the passive gateway"),
    ],
)
def test_only_what_was_written_while_active_counts_after_a_boot(
    tmp_path: Path, written: str, is_active: bool, is_alone: bool, after_boot: str | None, is_changed: bool
) -> None:
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record({"portal": "common"}, {"portal": "common"}, is_active=False, is_alone=False)
    changes.record({"portal": written}, {"portal": "common"}, is_active, is_alone)
    found = OwnChanges(tmp_path / "digests.json").list_changed({"portal": after_boot} if after_boot else {})
    assert found == ({"portal": "common"} if is_changed else {})


@pytest.mark.parametrize("content", ["", "[]", '{"portal": 1}'])
def test_directory_without_a_readable_record_has_no_own_changes(tmp_path: Path, content: str) -> None:
    (tmp_path / "digests.json").write_text(content)
    changes = OwnChanges(tmp_path / "digests.json")
    changes.record({"portal": "new"}, {}, is_active=True, is_alone=True)
    assert changes.list_changed({"portal": "new"}) == {}
