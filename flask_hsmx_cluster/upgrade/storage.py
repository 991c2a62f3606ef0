"""What ``hsmx-cluster upgrade`` keeps on disk: its progress, its log and its lock. Only root can read them."""

import fcntl
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Literal, NoReturn

from ..core.cli.base import echo
from ..core.i18n.formats import escape_controls
from ..core.linux import file_io
from ..core.values import JsonConfig
from ..errors import ConfigError
from ..installation import machine
from .api import Running, Units

_SHOW_INTERVAL_S = 0.1
PageAnswer = Literal["worked", "failed", "hung", "silent"]


@dataclass(frozen=True)
class Progress(JsonConfig):
    """An upgrade that has not ended on this gateway.

    :param former: what the gateway ran before. After a reboot, the agent no longer knows that.
    :param installer: the installer of the last run.
    :param stage: ``installing`` remains if the installer is cut off, until a release loads.
        ``started`` once this gateway may serve the release, and only the agent may still be the former one.
    :param ticket: that of the last migration, so that a repeated command can end it.
    :param front_page: how the former release's front page answered; None until it is asked.
    :param page_status: the last status of the release's front page; 0 if there is none.
    :param asked: the names of the data about which the command has asked whose counts.
    :param leads: whether the operator has answered that it is this gateway's.
    :param older: the app's processes that ran when the installer ended.
    :param former_code: the fingerprint of the code before the first installer, and ``code`` that after the last.
        It is empty once a release with another version was installed.
    """

    former: Running
    installer: tuple[str, ...]
    stage: Literal["installing", "installed", "started"] = "installed"
    ticket: str = ""
    front_page: PageAnswer | None = None
    page_status: int = 0
    asked: tuple[str, ...] = ()
    leads: bool = False
    older: Units = field(default_factory=dict)
    former_code: str = ""
    code: str = ""


def get_log_path() -> Path:
    return machine.UPGRADE_DIRECTORY / "log"


def _get_progress_path() -> Path:
    return machine.UPGRADE_DIRECTORY / "progress.json"


def read_progress() -> Progress | None:
    with suppress(FileNotFoundError, ConfigError):
        return Progress.from_json(_get_progress_path().read_bytes())
    return None


def save_progress(progress: Progress) -> None:
    file_io.write(_get_progress_path(), progress.to_json())


def forget_progress() -> None:
    with suppress(FileNotFoundError):
        file_io.remove(_get_progress_path())


def append_to_log(line: str) -> None:
    with suppress(OSError), _open_log() as log:  # the terminal gets the line in any case
        log.write(f"{escape_controls(line)}\n".encode(errors="replace"))


def _open_log() -> BinaryIO:
    file_io.make_directory(machine.UPGRADE_DIRECTORY, 0o700)
    return open(get_log_path(), "ab", buffering=0, opener=lambda path, flags: os.open(path, flags, 0o600))


@contextmanager
def lock() -> Iterator[None]:
    """Wait until no other upgrade runs on this gateway."""
    with _open_log() as log:
        try:
            fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            echo("Waiting for the upgrade that is running on this gateway.", err=True)
            fcntl.flock(log, fcntl.LOCK_EX)
        yield


@contextmanager
def outlive_terminal() -> Iterator[None]:
    """Send the error output to the log, and show that. No step then depends on the terminal.

    SIGTERM counts as Ctrl-C. The programs that this one starts ignore SIGHUP too.
    """
    descriptor = os.dup(2)
    with open(descriptor, "wb", buffering=0) as terminal, _open_log() as log, get_log_path().open("rb") as reader:
        reader.seek(0, os.SEEK_END)
        has_ended = threading.Event()
        showing = threading.Thread(target=_show, args=(reader, terminal, has_ended), daemon=True)
        on_hangup = signal.signal(signal.SIGHUP, signal.SIG_IGN)
        on_termination = signal.signal(signal.SIGTERM, _interrupt)
        if (on_interrupt := signal.getsignal(signal.SIGINT)) != signal.SIG_IGN:
            signal.signal(signal.SIGINT, _interrupt)
        os.dup2(log.fileno(), 2)
        showing.start()
        try:
            yield
        finally:
            os.dup2(terminal.fileno(), 2)
            has_ended.set()
            showing.join()
            signal.signal(signal.SIGHUP, on_hangup)
            signal.signal(signal.SIGTERM, on_termination)
            signal.signal(signal.SIGINT, on_interrupt)


def _interrupt(_number: int, _frame: object) -> NoReturn:
    """Ctrl-C also comes as SIGTERM from :mod:`.own_scope`, which must not cut the tidying up short."""
    signal.signal(signal.SIGTERM, lambda _number, _frame: None)
    raise KeyboardInterrupt


def _show(log: BinaryIO, terminal: BinaryIO, has_ended: threading.Event) -> None:
    is_last = False
    with suppress(OSError):  # the terminal is closed
        while not is_last:
            is_last = has_ended.wait(_SHOW_INTERVAL_S)
            terminal.write(log.read())
