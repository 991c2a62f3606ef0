"""Records the latest release in :mod:`.releases`, from a copy of its own tree::

    python -m tests.compatibility.recorder VERSION tests/lab/test_cluster.py ...

The release's programs print its interfaces and stored files. Then the named tests of that version run, with taps that
are appended to its source. They note its requests, with the peer's replies. One message of each shape is kept, and a
run with other tests adds to them.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from sample_app.lab.privileges import REPOSITORY

from . import releases
from .installation import PACKAGE, read_releases, write_entry_points

#: The module of ``tests.compatibility`` that prints each file, and its arguments.
PRINTERS = {
    releases.INTERFACES: ["surface"],
    "node-store.sql": ["node_store"],
    "history.sql": ["records", "history"],
    "rehearsals.json": ["records", "rehearsals"],
}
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
    with tempfile.TemporaryDirectory(prefix="release-") as directory:
        source = Path(directory)
        source.chmod(0o755)  # the gateways' users must be able to read the directory
        # Tests that begin with a former release need the history.
        subprocess.run(["git", "clone", "-q", "--shared", "--no-checkout", REPOSITORY, source], check=True)
        subprocess.run(["git", "-C", source, "checkout", "-q", "--detach", read_releases()[version]], check=True)
        write_entry_points(source, source)
        for name, (module, *arguments) in PRINTERS.items():
            printed = run_module(source, f"tests.compatibility.{module}", *arguments, stdout=subprocess.PIPE).stdout
            releases.save(version, name, printed)
        if tests:
            target = releases.DIRECTORY / version / releases.MESSAGES
            former = target.read_text().splitlines() if target.exists() else []
            messages = select_new_shapes(former + tap_tests(source, tests))
            releases.save(version, releases.MESSAGES, "".join(f"{message}\n" for message in messages))


def run_module(
    source: Path, *arguments: str, check: bool = True, stdout: int | None = None
) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(source)}
    return subprocess.run(
        [sys.executable, "-m", *arguments], cwd=source, env=environment, check=check, stdout=stdout, text=True
    )


def tap_tests(source: Path, tests: list[str]) -> list[str]:
    """Run a release's tests, and return the messages that they have caused."""
    records = source / "records"
    records.mkdir()
    records.chmod(0o1777)
    for channel, (module, owner) in ENDPOINTS.items():
        with (source / PACKAGE / module).open("a") as file:
            file.write(WRITER.format(directory=records, owner=owner) + TAPS[channel] + "\n")
    run_module(source, "compileall", "-q", PACKAGE, "sample_app")
    run_module(source, "pytest", "-q", "--tb=line", *tests, check=False)
    text = "".join(path.read_text() for path in records.iterdir())
    return re.sub(r"/tmp/[\w-]+", "/srv/lab", text.replace(sys.executable, "/usr/bin/python3")).splitlines()


if __name__ == "__main__":
    record(sys.argv[1], sys.argv[2:])
