"""Real worker processes whose timeouts a busy machine cannot reach."""

import sys

import pytest

from flask_hsmx_cluster.core.rpc import worker_process


def run_first_in_workers(monkeypatch: pytest.MonkeyPatch, statements: str) -> None:
    """Let each worker that starts from now on run some Python before its main module."""
    program = f"{statements}\nimport runpy, sys; runpy.run_module(sys.argv.pop(), run_name='__main__')"
    monkeypatch.setattr(worker_process, "module_command", lambda module: [sys.executable, "-c", program, module])
