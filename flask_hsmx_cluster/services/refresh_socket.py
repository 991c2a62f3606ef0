"""Asks a resident daemon of the firmware to bring the kernel's state up to date.

A connection to the daemon's Unix socket is the request. The daemon answers with one line: ``ok``, or why it failed.
"""

import os
import socket
import time

from ..core.i18n.sentence import Sentence, replace_unprintable
from ..core.linux.clock import boot_time_s
from ..core.redaction import redact_output
from ..errors import cause_of
from .subprocesses import MAX_LINE_LENGTH, CommandFailed

#: The interval between attempts to reach a daemon that is still starting, in seconds.
_RETRY_INTERVAL_S = 0.02
_MAX_ANSWER_BYTES = 4096


def request_refresh(path: str, limit_s: float, may_be_starting: bool = False) -> None:
    """Ask the daemon to catch up, and wait until it has.

    :param may_be_starting: whether to wait for a daemon that does not listen yet.
    :raises CommandFailed: the daemon is unreachable, too slow, or reports a failure.
    """
    deadline = boot_time_s() + limit_s
    while True:
        try:
            answer = _read_answer(path, deadline)
            break
        except TimeoutError:
            why = Sentence("%(socket)s gave no answer within %(seconds)s s.", socket=path, seconds=f"{limit_s:.1f}")
        except OSError as error:
            if may_be_starting and boot_time_s() + 2 * _RETRY_INTERVAL_S < deadline:
                time.sleep(_RETRY_INTERVAL_S)
                continue
            why = Sentence("%(socket)s cannot be reached: %(why)s.", socket=path, why=cause_of(error))
        raise CommandFailed(why, Sentence("See the service's log."))
    if answer != "ok":
        # Alarms and events quote the answer.
        quoted = replace_unprintable(redact_output(answer, (), os.environ))[:MAX_LINE_LENGTH]
        why = Sentence('%(socket)s answered "%(answer)s" instead of "ok".', socket=path, answer=quoted)
        raise CommandFailed(why, Sentence("See the service's log."))


def _read_answer(path: str, deadline: float) -> str:
    answer = b""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_RETRY_INTERVAL_S)
        connection.connect(path)
        while b"\n" not in answer and len(answer) < _MAX_ANSWER_BYTES:
            if (left_s := deadline - boot_time_s()) <= 0:
                raise TimeoutError
            connection.settimeout(left_s)
            if not (part := connection.recv(_MAX_ANSWER_BYTES)):
                break
            answer += part
    return answer.partition(b"\n")[0].decode(errors="replace").strip()
