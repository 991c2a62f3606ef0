"""The README's trial, word for word in an empty folder."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.waiting import within

from .pages import REPOSITORY


def fetch(port: int, path: str) -> str:
    with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


@pytest.mark.slow
def test_the_trial_passes_its_test_and_shows_a_pair(tmp_path: Path) -> None:
    section = (REPOSITORY / "README.md").read_text().partition("### Try it without root")[2]
    for name, text in re.findall(r"(?s)Save this as `(.*?)`.*?```python\n(.*?)```", section):
        (tmp_path / name).write_text(text)
    _install, test, serve = re.findall(r"(?s)```sh\n(.*?)```", section)[0].splitlines()
    variables = {
        "PATH": os.path.dirname(sys.executable),
        "PYTHONPATH": str(REPOSITORY),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "FLASK_RUN_PORT": "0",
    }
    options = {"cwd": tmp_path, "env": variables, "text": True}
    assert " 1 passed " in subprocess.check_output(shlex.split(test), timeout=300, **options)
    with subprocess.Popen(shlex.split(serve, comments=True), stderr=subprocess.PIPE, **options) as server:
        try:
            port = next(int(line.rpartition(":")[2]) for line in server.stderr if "Running on" in line)
            path = serve.partition(":5000")[2]
            assert within(120, lambda: "online and protected" in fetch(port, path))
            assert "This pair is simulated" in fetch(port, path)
        finally:
            server.kill()
