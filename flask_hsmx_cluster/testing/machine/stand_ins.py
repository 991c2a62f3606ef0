"""The modules that a simulated process gets in place of those that reach the operating system.

A function that is not listed here raises ``OSError``, so that new code cannot reach the real machine through it.
"""

import concurrent.futures
import datetime
import errno
import fcntl
import http.client
import logging
import os
import pathlib
import queue
import select
import shutil
import signal
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from types import ModuleType, SimpleNamespace
from typing import NoReturn, Self

import sqlalchemy
from sqlalchemy.util import LRUCache

from . import linux, polling, threads
from .netlink import NetlinkSocket
from .network import MTU
from .process import Descriptor, Process, get_process, wait
from .scheduler import Killed, running
from .sockets import Endpoint, PacketSocket, Socket, Stream, TcpSocket, UdpSocket, build_error

_DISK = SimpleNamespace(total=32 << 30, used=8 << 30, free=24 << 30)
_SIOCGIFMTU = 0x8921
_dialects: dict[str, sqlalchemy.Dialect] = {}
_statements = LRUCache[object, object](1000)


def _restrict(module: ModuleType, kept: str = "", **replaced: object) -> ModuleType:
    """Return a module's constants and exceptions, the ``kept`` names, and the replacements."""
    stand_in = ModuleType(module.__name__)
    for name, value in vars(module).items():
        is_exception = isinstance(value, type) and issubclass(value, BaseException)
        if not name.startswith("__") and not isinstance(value, ModuleType):
            setattr(stand_in, name, value if is_exception or not callable(value) else _refuse)
    vars(stand_in).update({name: getattr(module, name) for name in kept.split()}, **replaced)
    return stand_in


def _extend(module: ModuleType, **replaced: object) -> ModuleType:
    stand_in = ModuleType(module.__name__)
    vars(stand_in).update(vars(module), **replaced)
    return stand_in


def _refuse(*_args: object, **_kwargs: object) -> NoReturn:
    raise build_error(errno.ENOSYS)


def _ignore(*_args: object, **_kwargs: object) -> None:
    return None


# -- files ------------------------------------------------------------------------------------------------------------


class Path(pathlib.PosixPath):
    def __fspath__(self) -> str:
        return _resolve(str(self))


def _resolve(path: str) -> str:
    task = running.task
    return task.process.machine.resolve_name(path) if task and task.process else path


def _confine(function: Callable[..., object]) -> Callable[..., object]:
    """Return a function on a path that sees only the machine's own files."""

    def call(path: int | str | os.PathLike[str], *args: object, **kwargs: object) -> object:
        return function(path if isinstance(path, int) else _resolve(os.fspath(path)), *args, **kwargs)

    return call


def _create_engine(url: str, **kwargs: object) -> sqlalchemy.Engine:
    """Return an engine that ends with its process. All share their compiled statements, which saves much of a start."""
    own = sqlalchemy.create_engine(url, **kwargs)
    dialect = _dialects.setdefault(own.name, own.dialect)
    engine = sqlalchemy.Engine(own.pool, dialect, own.url, hide_parameters=own.hide_parameters)
    engine.update_execution_options(compiled_cache=_statements)
    get_process().resources.callback(engine.dispose)
    return engine


# -- time -------------------------------------------------------------------------------------------------------------


def _read_boot_clock(_clock: int = 0) -> float:
    return get_process().scheduler.now


def _read_wall_clock() -> float:
    scheduler = get_process().scheduler
    return scheduler.epoch + scheduler.now


class Datetime(datetime.datetime):
    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Self:
        return cls.fromtimestamp(_read_wall_clock(), tz)


# -- descriptors ------------------------------------------------------------------------------------------------------


def _open_socket(
    family: int = socket.AF_INET, kind: int = socket.SOCK_STREAM, protocol: int = 0, fileno: int = 0
) -> Descriptor:
    process = get_process()
    if fileno:
        return process.get_descriptor(fileno)
    by_family: dict[int, Callable[..., Socket]] = {
        socket.AF_UNIX: Stream,
        linux.SOCKET.AF_NETLINK: NetlinkSocket,
        linux.SOCKET.AF_PACKET: partial(PacketSocket, protocol=protocol),
    }
    by_kind: dict[int, type[Socket]] = {socket.SOCK_DGRAM: UdpSocket, socket.SOCK_STREAM: TcpSocket}
    create = by_family.get(family) or by_kind.get(kind & 0xF, Socket)
    opened = create(process.machine, kind)
    process.own(opened)
    return opened


def _open_socket_pair(*_kind: int) -> tuple[Stream, Stream]:
    process = get_process()
    pair = Stream.create_pair(process.machine)
    for end in pair:
        process.own(end)
    return pair


def _connect(address: Endpoint, *_args: object, **_kwargs: object) -> TcpSocket:
    connection = TcpSocket(get_process().machine)
    connection.connect(address)
    return connection


class HTTPConnection(http.client.HTTPConnection):
    def connect(self) -> None:
        _connect((self.host, self.port))


def _read(number: int, size: int) -> bytes:
    stream = get_process().descriptors.get(number)
    return stream.recv(size) if isinstance(stream, Stream) else os.read(number, size)


def _write(number: int, data: bytes) -> int:
    stream = get_process().descriptors.get(number)
    return stream.send(data) if isinstance(stream, Stream) else os.write(number, data)


def _count_event(number: int, count: int = 0) -> None:
    """Write to an event descriptor, or without a count read it."""
    descriptor = get_process().get_descriptor(number)
    assert isinstance(descriptor, polling.EventDescriptor)
    descriptor.count = count


def _control_interface(_socket: Socket, request: int, argument: bytes) -> bytes:
    """Answer an ioctl. An interface has none of the flags that the agent looks for."""
    return struct.pack("16si20x", argument, MTU) if request == _SIOCGIFMTU else argument


# -- processes --------------------------------------------------------------------------------------------------------


def _start_program(argv: Sequence[str], pass_fds: Sequence[int] = (), **_options: object) -> Process:
    parent = get_process()
    if (main := parent.machine.programs.get(argv[-1])) is None:
        raise build_error(errno.ENOENT)
    inherited = [parent.get_descriptor(number) for number in pass_fds]
    child = Process(parent.machine, partial(main, *inherited))
    for descriptor in inherited:
        child.own(descriptor)
    return child


def _run_program(argv: Sequence[str], **_options: object) -> subprocess.CompletedProcess[str]:
    """Run ``nft``, whose rule set stays empty. No other tool is installed."""
    if argv[0] != "nft":
        raise build_error(errno.ENOENT)
    return subprocess.CompletedProcess(argv, 0, '{"nftables": []}' if "-j" in argv else "", "")


def _exit(status: int) -> NoReturn:
    get_process().end(status)
    raise Killed


def _handle_signal(number: int, handler: Callable[[int, None], object]) -> None:
    get_process().handlers[number] = handler


def _get_logger(name: str) -> logging.Logger:
    logger = logging.getLogger(name)
    logger.addFilter(_is_alive)
    return logger


def _is_alive(_record: logging.LogRecord) -> bool:
    return running.task is None or not running.task.is_killed


_OS_PATH = _extend(os.path, **{name: _confine(getattr(os.path, name)) for name in ("exists", "isfile", "isdir")})
_HTTP_CLIENT = _extend(http.client, HTTPConnection=HTTPConnection)

open_file = _confine(open)

#: The stand-ins, by the name under which they are imported.
MODULES: dict[str, object] = {
    "apscheduler.executors.pool": threads,
    "apscheduler.schedulers.background": threads,
    "apscheduler.triggers.interval": SimpleNamespace(IntervalTrigger=dict),
    "concurrent.futures": _restrict(
        concurrent.futures, Future=threads.Future, ThreadPoolExecutor=threads.ThreadPoolExecutor
    ),
    "datetime": _extend(datetime, datetime=Datetime),
    "fcntl": _restrict(fcntl, ioctl=_control_interface),
    "http": _extend(http, client=_HTTP_CLIENT),
    "http.client": _HTTP_CLIENT,
    "logging": _extend(logging, getLogger=_get_logger),
    "os": _restrict(
        os,
        "DirEntry PathLike close cpu_count fchmod fdopen fsencode fspath fstat "
        "getegid geteuid getgroups getuid stat_result strerror urandom",
        **{
            name: _confine(getattr(os, name))
            for name in ("access", "listdir", "open", "scandir", "stat", "statvfs", "utime")
        },
        **dict.fromkeys(("chown", "fchown", "fsync", "set_blocking"), _ignore),
        **vars(linux.OS),
        _exit=_exit,
        environ={},
        eventfd=lambda *_args: get_process().own(polling.EventDescriptor()),
        eventfd_read=_count_event,
        eventfd_write=_count_event,
        path=_OS_PATH,
        pipe2=lambda _flags: [end.number for end in _open_socket_pair()],
        read=_read,
        write=_write,
    ),
    "pathlib": _extend(pathlib, Path=Path),
    "queue": _restrict(queue, Queue=threads.Queue),
    "select": _restrict(
        select, epoll=polling.Epoll, poll=polling.Poll, select=polling.select_readable, **vars(linux.SELECT)
    ),
    "shutil": _restrict(shutil, disk_usage=lambda _path: _DISK, which=_ignore),
    "signal": _restrict(signal, "Signals", set_wakeup_fd=_ignore, signal=_handle_signal),
    "socket": _restrict(
        socket,
        "AddressFamily htons inet_aton inet_ntoa inet_ntop inet_pton ntohs",
        **vars(linux.SOCKET),
        create_connection=_connect,
        gethostname=lambda: get_process().machine.name,
        socket=_open_socket,
        socketpair=_open_socket_pair,
    ),
    "sqlalchemy": _extend(sqlalchemy, create_engine=_create_engine),
    "subprocess": _restrict(subprocess, Popen=_start_program, run=_run_program),
    "threading": _restrict(
        threading,
        "local",
        BoundedSemaphore=threads.Semaphore,
        Condition=threads.Condition,
        Event=threads.Event,
        Lock=threads.Semaphore,
        RLock=threads.RLock,
        Semaphore=threads.Semaphore,
        Thread=threads.Thread,
        Timer=threads.Timer,
    ),
    "time": _restrict(
        time,
        "gmtime strftime",
        **vars(linux.TIME),
        clock_gettime=_read_boot_clock,
        monotonic=_read_boot_clock,
        perf_counter=_read_boot_clock,
        sleep=partial(wait, None),
        time=_read_wall_clock,
    ),
}
