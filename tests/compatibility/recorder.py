"""Records the requests of the latest release, with the peer's replies, while that version's own tests run::

    python -m tests.compatibility.recorder VERSION tests/lab/test_cluster.py ...

One message of each shape is added to ``messages-VERSION.jsonl``. The recorder is appended to a copy of the release.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from sample_app.lab.privileges import REPOSITORY

from .installation import PACKAGE, read_releases, write_entry_points

#: Longer messages are left out, bytes.
MAX_MESSAGE_SIZE = 12_000
#: The module and class that serve or send the requests of each channel, in the latest release.
ENDPOINTS = {
    "control": ("core/node/control_server.py", "Dispatcher"),
    "peer": ("core/node/peer.py", "PeerRPC"),
    "worker": ("core/rpc/worker_process.py", "WorkerProcess"),
}
WRITER = """
import json as _json, os as _os

def _record(channel, verb, arguments, reply):
    line = _json.dumps(dict(channel=channel, verb=verb, arguments=arguments, reply=reply), default=str)
    with open(f"{directory}/{{_os.getuid()}}-{{_os.getpid()}}", "a") as file:
        file.write(line + "\\n")

def _tap(method, describe):
    original = getattr({owner}, method)
    def tapped(self, *given, **named):
        reply = original(self, *given, **named)
        try:
            if message := describe(self, reply, *given, **named):
                _record(*message)
        except (OSError, LookupError, ValueError):
            pass
        return reply
    setattr({owner}, method, tapped)
"""
TAPS = {
    "control": """
_tap("read", lambda _, request, verb, arguments: (
    "control", verb, arguments, None) if isinstance(request, ControlRequest) else None)""",
    "peer": """
_tap("_dispatch", lambda _, reply, request, address: (
    "peer", _json.loads(request.payload)["verb"], _json.loads(request.payload)["arguments"], reply["result"]))""",
    "worker": """
_tap("_exchange", lambda worker, reply, verb, arguments, timeout_s: (
    worker.MODULE.split(".")[-1], verb, arguments, None))
_tap("post", lambda worker, reply, request, at=0: (
    worker.MODULE.split(".")[-1], request.wire_name, request.to_json(), None))""",
}


def describe_shape(value: object, path: str = "") -> set[str]:
    """Return the path and type of each value in JSON data. Keys that are ids or addresses count as one."""
    if isinstance(value, dict):
        parts = (
            describe_shape(item, f"{path}.{key if key.replace('_', '').isalpha() else '*'}")
            for key, item in value.items()
        )
        return {f"{path} object"}.union(*parts)
    if isinstance(value, list):
        return {f"{path} list"}.union(*(describe_shape(item, f"{path}[]") for item in value))
    return {f"{path} {type(value).__name__}"}


def select_new_shapes(lines: list[str]) -> list[str]:
    """Return the shortest lines that together have every field, and every set of arguments."""
    known: set[str] = set()
    selected = []
    for line in sorted(set(lines), key=lambda line: (len(line), line)):
        message = json.loads(line)
        name = f"{message['channel']} {message['verb']}"
        shape = describe_shape(message, name) | {f"{name} {sorted(message['arguments'])}"}
        if len(line) <= MAX_MESSAGE_SIZE and not shape <= known:
            known |= shape
            selected.append(line)
    return sorted(selected)


def record(version: str, tests: list[str]) -> None:
    target = Path(__file__).with_name(f"messages-{version}.jsonl")
    with tempfile.TemporaryDirectory(prefix="release-") as directory:
        source = Path(directory)
        source.chmod(0o755)  # the gateways' users must be able to read the directory
        records = source / "records"
        records.mkdir()
        records.chmod(0o1777)
        archive = subprocess.check_output(["git", "-C", REPOSITORY, "archive", read_releases()[version]])
        subprocess.run(["tar", "-x", "-C", source], input=archive, check=True)
        write_entry_points(source, source)
        for channel, (module, owner) in ENDPOINTS.items():
            with (source / PACKAGE / module).open("a") as file:
                file.write(WRITER.format(directory=records, owner=owner) + TAPS[channel] + "\n")
        subprocess.run([sys.executable, "-m", "compileall", "-q", PACKAGE, "sample_app"], cwd=source, check=True)
        environment = {**os.environ, "PYTHONPATH": directory}
        subprocess.run([sys.executable, "-m", "pytest", "-q", "--tb=line", *tests], cwd=source, env=environment)
        text = "".join(path.read_text() for path in (target, *records.iterdir()) if path.exists())
        lines = re.sub(r"/tmp/[\w-]+", "/srv/lab", text.replace(sys.executable, "/usr/bin/python3")).splitlines()
    target.write_text("".join(f"{line}\n" for line in select_new_shapes(lines)))


if __name__ == "__main__":
    record(sys.argv[1], sys.argv[2:])
