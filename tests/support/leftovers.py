"""A pytest plugin: no test may leave a thread, a timer or a child process behind, or change this process's user.

What a test has started must end with it. If it uses shared fixtures that run threads or processes, such as a lab, the
end of those fixtures is early enough. The plugin waits for whatever is ending, so a slow machine fails no test.
"""

import gc
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux.frames import stop_scapy_process

#: What still runs this many seconds after its test is taken to run forever.
END_TIMEOUT_S = 60.0
#: A simulated pair's threads are coroutines. They stand still unless a test drives the pair, and tests share pairs.
_SIMULATED = "simulated"
_SETTERS = [f"set{kind}{owner}id" for kind in ("", "e", "re", "res") for owner in "ug"] + ["setgroups", "initgroups"]


@dataclass(frozen=True)
class Child:
    pid: int
    start_time: int = field(repr=False)  #: the kernel reuses ids
    command: str = field(compare=False)


Task = threading.Thread | Child

#: The names of the shared fixtures that run tasks now. A fixture that shares without a scope enters itself.
#: They are counted, because a module may override a fixture that goes on running.
busy_fixtures: Counter[str] = Counter()
#: The test that has started each task; None if there is nobody to blame, or not any more.
_started_by: dict[Task, pytest.Item | None] = {}


def _list_children() -> Iterator[Child]:
    pids = []
    for thread in Path("/proc/self/task").iterdir():
        with suppress(OSError):  # it has ended
            pids += (thread / "children").read_text().split()
    for pid in pids:
        with suppress(OSError):
            state, *numbers = Path("/proc", pid, "stat").read_bytes().rpartition(b")")[2].split()
            if state != b"Z":
                command = os.fsdecode(Path("/proc", pid, "cmdline").read_bytes())
                yield Child(int(pid), int(numbers[18]), command.replace("\0", " "))


def _list_tasks() -> set[Task]:
    # Python never learns that a dummy thread, which a library has started by other means, has ended.
    threads = (thread for thread in threading.enumerate() if not thread.name.startswith("Dummy-"))
    return {*_list_children(), *(thread for thread in threads if thread.name != _SIMULATED)}


def _find_leftovers(current: pytest.Item) -> dict[Task, str]:
    """Return the tasks that should have ended by now, each with the test that has started it."""
    stop_scapy_process()  # it lingers on purpose, as a cache of the whole process
    return {
        task: test.nodeid
        for task in _list_tasks()
        if (test := _started_by.setdefault(task, current))
        and not any(busy_fixtures[name] for name in test.fixturenames)
    }


def pytest_collection_finish() -> None:
    _started_by.update(dict.fromkeys(_list_tasks()))


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
) -> Generator[None, Any, Any]:
    if request.scope == "function":
        return (yield)
    before = _list_tasks()
    value = yield
    # A module's fixture may start its tasks later, as a lab does whose gateways the tests start.
    if request.scope == "module" or _list_tasks() - before:
        busy_fixtures[fixturedef.argname] += 1
        request.addfinalizer(partial(busy_fixtures.subtract, [fixturedef.argname]))
    return value


@pytest.hookimpl(wrapper=True, tryfirst=True)  # the first wrapper ends last
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    try:
        return (yield)
    finally:
        _await_tasks(item)


def _await_tasks(test: pytest.Item) -> None:
    began = time.monotonic()
    while leftovers := _find_leftovers(test):
        waited_s = time.monotonic() - began
        if waited_s > END_TIMEOUT_S:
            _started_by.update(dict.fromkeys(leftovers))
            lines = (
                f"{name} has left {task} behind. End it, or mark the test own_process."
                for task, name in leftovers.items()
            )
            pytest.fail("\n".join(lines), pytrace=False)
        if waited_s > 0.5:
            gc.collect()  # the threads of a pool end when it is collected
        time.sleep(min(0.001 + waited_s / 4, 1.0))
    # An ended thread may hold large objects.
    for task in [task for task in _started_by if isinstance(task, threading.Thread) and not task.is_alive()]:
        del _started_by[task]


@pytest.fixture(scope="session", autouse=True)
def same_user() -> Iterator[None]:
    """Refuse to change this process's user or groups, because that would also hit the threads of shared fixtures."""
    pid = os.getpid()

    def refuse(setter: Callable[..., None], *ids: object) -> None:
        if os.getpid() == pid:
            pytest.fail(f"os.{setter.__name__}() would change pytest's user. Mark the test own_process.")
        setter(*ids)

    with pytest.MonkeyPatch.context() as monkeypatch:
        for name in _SETTERS:
            monkeypatch.setattr(os, name, partial(refuse, getattr(os, name)))
        yield
