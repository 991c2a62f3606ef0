"""Starting the package's own processes."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import flask_hsmx_cluster


def test_firmware_modules_do_not_shadow_the_standard_library(tmp_path: Path) -> None:
    installed = tmp_path / "site-packages"
    firmware = tmp_path / "firmware"
    shutil.copytree(Path(flask_hsmx_cluster.__file__).parent, installed / "flask_hsmx_cluster")
    firmware.mkdir()
    (firmware / "queue.py").write_text("raise ImportError('the queue at the reception')")
    start = (
        "import os; from flask_hsmx_cluster.core.linux.interpreter import module_command as m; "
        "c = m('flask_hsmx_cluster.agent')"
    )
    done = subprocess.run(
        [sys.executable, "-P", "-c", f"{start}; os.execv(c[0], c)"],
        cwd=firmware,
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": str(installed)},
    )
    assert "Start the agent with `flask cluster agent`" in done.stderr
