"""Frames on the virtual IPs: gratuitous ARP, unsolicited neighbour advertisements, and probes.

scapy builds the bytes, once, when settings or MACs change. It does so in a process of its own that ends soon
afterwards: its 45 MB and its import time of 0.5 s are of no use to an agent that only sends prebuilt bytes.
"""

import json
import subprocess
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from ...errors import NetworkError, cause_of
from ..i18n.sentence import Sentence
from .interpreter import module_command

#: This module name must never change, because an agent of the former version still starts it after an upgrade.
_SCAPY_MODULE = "flask_hsmx_cluster.linux.frames"
#: The scapy process exits after this many idle seconds; it lingers, because requests often come in a row.
#: The same timeout limits a request, which normally takes up to 0.5 s.
IDLE_TIMEOUT_S = 30.0


@dataclass(frozen=True)
class FrameRequest:
    """A request for the frames of one shared address.

    :param mac: the MAC that carries the address (``aa:bb:...``): the port's, or a virtual one.
    :param router: set the router flag in neighbour advertisements.
    :param asker: the port's own MAC, the source of probes; empty if equal to ``mac``.
    """

    address: str
    mac: str
    router: bool = False
    asker: str = ""


@dataclass(frozen=True)
class Frames:
    """Complete Ethernet frames for one address.

    :param announcements: both ARP forms (some stacks ignore one), or the unsolicited advertisement.
    :param probe: asks who holds the address without claiming it (sender 0.0.0.0 or ::, RFC 5227, RFC 4862).
    """

    announcements: tuple[bytes, ...]
    probe: bytes


def build_frames(requests: Sequence[FrameRequest]) -> list[Frames]:
    """Return the frames for each request, in order. May take 0.5 s: never call it during a failover.

    :raises NetworkError: scapy could not build them.
    """
    wanted = json.dumps([[item.address, item.mac, item.router, item.asker or item.mac] for item in requests])
    try:
        built = json.loads(answer) if (answer := _SCAPY.ask(wanted)) else Sentence("its process was killed")
    except OSError as error:
        built = cause_of(error)
    if isinstance(built, str):
        raise NetworkError(Sentence("scapy could not build the address announcements: %(built)s", built=built))
    return [Frames(tuple(bytes.fromhex(frame) for frame in row[:-1]), bytes.fromhex(row[-1])) for row in built]


def stop_scapy_process() -> None:
    """End the scapy process and its timer now. The next request starts another one."""
    _SCAPY.stop()


class _ScapyProcess:
    """The scapy subprocess. It answers each line with a line and exits with its parent."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[str] | None = None
        self._idle_timer: threading.Timer | None = None

    def ask(self, line: str) -> str:
        """Return the reply; empty if the subprocess was killed.

        :raises OSError: it cannot be started.
        """
        with self._lock:
            if self._process is not None and (answer := self._exchange(self._process, line)):
                return answer
            self._process = subprocess.Popen(
                module_command(_SCAPY_MODULE),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                text=True,
            )
            return self._exchange(self._process, line)

    def stop(self) -> None:
        with self._lock:
            if self._idle_timer is not None:
                self._idle_timer.cancel()
            if self._process is not None:
                _kill(self._process)
            self._process = self._idle_timer = None

    def _exchange(self, process: subprocess.Popen[str], line: str) -> str:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._idle_timer = threading.Timer(IDLE_TIMEOUT_S, _kill, [process])
        self._idle_timer.daemon = True
        self._idle_timer.start()
        answer = ""
        with suppress(OSError, ValueError):  # the subprocess has exited or is exiting
            print(line, file=process.stdin, flush=True)
            answer = process.stdout.readline() if process.stdout else ""
        if answer.endswith("\n"):
            return answer
        _kill(process)
        return ""


def _kill(process: subprocess.Popen[str]) -> None:
    with suppress(OSError), process:  # the block's end closes the pipes, and waits for the process
        process.kill()


_SCAPY = _ScapyProcess()
