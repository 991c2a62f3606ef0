"""Which running services count as parts of the app."""

import sys
from pathlib import Path

import pytest

from flask_hsmx_cluster.installation import processes

PYTHON = "/opt/venv/bin/python"


@pytest.mark.parametrize(
    ("command", "is_listed"),
    [
        ([PYTHON, "/opt/venv/bin/celery", "worker", "-Q", "upgrade"], True),
        ([PYTHON, "/opt/venv/bin/hsmx-cluster", "upgrade", "--", "git", "pull"], False),
        ([PYTHON, "/opt/venv/bin/hsmx-cluster", "--app", "portal", "upgrade", "--", "git", "pull"], False),
        ([PYTHON, "/opt/venv/bin/flask", "cluster", "upgrade", "--", "git", "pull"], False),
        (["sh", "-c", "/opt/venv/bin/hsmx-cluster upgrade -- git pull && echo done"], False),
        (["/usr/sbin/nginx"], False),
    ],
)
def test_a_unit_that_only_waits_for_the_upgrade_is_no_part_of_the_app(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: list[str], is_listed: bool
) -> None:
    monkeypatch.setattr(processes, "PROC", tmp_path)
    monkeypatch.setattr(sys, "prefix", "/opt/venv")
    (tmp_path / "7").mkdir()
    for name, text in {
        "status": "Name:\tany\nUid:\t0 0 0 0\nGid:\t0 0 0 0\nGroups:\t\n",
        "cgroup": "0::/system.slice/other.service\n",
        "cmdline": "\0".join([*command, ""]),
        "maps": "",
    }.items():
        (tmp_path / "7" / name).write_text(text)
    assert processes.list_app_services() == ({"other.service": [7]} if is_listed else {})
