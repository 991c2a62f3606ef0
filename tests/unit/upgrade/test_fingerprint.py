"""A gateway's fingerprint changes with its code, and with nothing else."""

import sys
from pathlib import Path

import pytest

from flask_hsmx_cluster.upgrade.fingerprint import take_fingerprint

RECORD = f"venv/lib/python3.{sys.version_info.minor}/site-packages/firmware-1.0.dist-info/RECORD"
MODULE = "firmware/views.py,sha256=one,9\n"


@pytest.mark.parametrize(
    ("name", "text", "differs"),
    [
        ("hotel.py", "pass", False),
        ("hotel.py", "raise", True),
        ("views/rooms.py", "", True),
        ("src/hotel/__init__.py", "", True),
        ("uploads/2027/guest.py", "", False),
        ("hotel.log", "started", False),
        (RECORD, MODULE.replace("one", "two"), True),
        (RECORD.replace("python3.", "python4."), MODULE, True),
        (
            RECORD,
            f"firmware-1.0.dist-info/direct_url.json,sha256=any,9\n{MODULE}../../../bin/hotel,sha256=any,9",
            False,
        ),
    ],
)
def test_only_code_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, text: str, differs: bool) -> None:
    def write(name: str, text: str) -> str:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        return take_fingerprint(str(tmp_path))

    monkeypatch.setattr(sys, "executable", str(tmp_path / "venv/bin/python"))
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "venv"))
    write(RECORD, MODULE)
    assert (write("hotel.py", "pass") != write(name, text)) == differs


def test_another_build_of_python_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def link_to(build: str) -> str:
        python.unlink(missing_ok=True)
        python.symlink_to(tmp_path / build)
        return take_fingerprint("")

    python = tmp_path / "python"
    monkeypatch.setattr(sys, "executable", str(python))
    assert link_to("one") == link_to("one") != link_to("two")
