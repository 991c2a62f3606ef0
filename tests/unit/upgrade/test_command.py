"""What ``hsmx-cluster upgrade`` does before its procedure."""

import sys
from pathlib import Path

import pytest

from flask_hsmx_cluster.cli.upgrade import _follow_link_to_environment


@pytest.mark.parametrize(("is_virtual", "name"), [(True, "python"), (False, "python3.14")])
def test_an_environments_python_is_called_by_a_name_that_the_next_one_has_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_virtual: bool, name: str
) -> None:
    (tmp_path / "python").touch()  # outside an environment, this may be another version
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python3.14"))
    monkeypatch.setattr(sys, "prefix", str(tmp_path) if is_virtual else sys.base_prefix)
    _follow_link_to_environment("")
    assert sys.executable == str(tmp_path / name)
