"""Logging to standard error, for all processes of the package.

Under systemd each line begins with its priority (sd-daemon(3)), so that ``journalctl -p warning`` works; the journal
adds the time. Elsewhere a line has time, level and logger.

``WARNING`` and above need an operator's attention. Retried operations log a failure once: see :class:`FailureLog`.
"""

import logging
import os
import re
import sys
import threading
import time
from contextlib import suppress
from traceback import format_exception, walk_tb
from types import TracebackType
from typing import TYPE_CHECKING

from .redaction import redact_output, remove_row_values

if TYPE_CHECKING:
    from .health.events import EventJson

log = logging.getLogger(__name__)
#: Environment variable with the level, for processes that the agent starts.
LEVEL = "HSMX_AGENT_LOG_LEVEL"
READABLE = "%(asctime)s %(levelname)s %(name)s: %(message)s"
#: For this many seconds, repeats of an unexpected error are counted instead of logged.
ERROR_REPEAT_INTERVAL_S = 3600.0
#: Maximum number of distinct causes that one :class:`FailureLog` logs. Further causes are only counted.
MAX_CAUSES = 10
#: Minimum logging level and its syslog(3) priority.
_PRIORITIES = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6))
#: Characters that end a line, control a terminal or reverse the direction of text.
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
#: Prefixes of the traceback parts that Python itself writes. The other parts are exception messages.
_TRACEBACK_PARTS = ("Traceback (most recent call last):", '  File "', "\n")
_OURS = __name__.partition(".")[0]


def set_up(level: str | None = None) -> None:
    """Configure logging, unless the host app already has.

    :param level: the minimum level; defaults to the agent's, or ``INFO``.
    """
    handler = logging.StreamHandler()
    handler.setFormatter(JournalFormatter() if logs_to_journal() else logging.Formatter(READABLE))
    handler.addFilter(RepeatedErrorFilter())
    logging.basicConfig(level=level or os.environ.get(LEVEL, "INFO"), handlers=[handler])
    for configured in logging.root.handlers:
        configured.addFilter(sanitise)
    sys.excepthook = _log_uncaught
    threading.excepthook = _log_uncaught_in_thread


def sanitise_line(text: str) -> str:
    """Return a text as one line, with control characters escaped and row values of database errors removed.

    Any text may hold a guest's input. A :class:`.Sentence` that needs no change keeps its translation key.
    """
    text = remove_row_values(text)
    return _CONTROL.sub(lambda match: repr(match[0])[1:-1], text) if _CONTROL.search(text) else text


def sanitise_event(event: EventJson) -> EventJson:
    """Return an event with each text cleaned by :func:`sanitise_line`.

    Events stored by versions 0.1 and 0.2 may quote values from database rows.
    """
    return {
        **event,
        "text": sanitise_line(event["text"]),
        "evidence": [sanitise_line(item) for item in event["evidence"]],
    }


def sanitise(record: logging.LogRecord) -> bool:
    """Clean a log record's message and exception texts with :func:`sanitise_line`. This is a logging filter."""
    # Leave a malformed record to the logging handler, which reports it.
    with suppress(TypeError, ValueError, KeyError):
        message = record.getMessage()
        if (line := sanitise_line(message)) != message:
            record.msg = line
            record.args = ()
    if record.exc_info and record.exc_info[1] is not None:
        record.exc_text = "".join(
            part if part.startswith(_TRACEBACK_PARTS) else sanitise_line(redact_output(part.rstrip("\n"))) + "\n"
            for part in format_exception(*record.exc_info)
        ).rstrip("\n")
    return True


def logs_to_journal() -> bool:
    """Return whether standard error goes to the journal; see ``$JOURNAL_STREAM`` in systemd.exec(5)."""
    if not (stream := os.environ.get("JOURNAL_STREAM")):
        return False
    status = os.fstat(sys.stderr.fileno())
    return stream == f"{status.st_dev}:{status.st_ino}"


class JournalFormatter(logging.Formatter):
    """Prefixes each line with its priority, including traceback lines."""

    def format(self, record: logging.LogRecord) -> str:
        priority = next((number for level, number in _PRIORITIES if record.levelno >= level), 7)
        text = super().format(record)
        if record.name.partition(".")[0] != _OURS:
            text = f"{record.name}: {text}"
        return "\n".join(f"<{priority}>{line}" for line in text.splitlines() or [""])


class RepeatedErrorFilter(logging.Filter):
    """Logs an unexpected error once with its traceback, and counts repeats from the same line."""

    def __init__(self) -> None:
        super().__init__()
        self._seen: dict[object, tuple[float, int]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if not record.exc_info or record.exc_info[0] is None:
            return True
        lines = [(frame.f_code.co_filename, line) for frame, line in walk_tb(record.exc_info[2])]
        key = (
            record.name,
            _mask_numbers(record.getMessage()),
            record.exc_info[0],
            *lines[-1:],
        )
        now = time.monotonic()
        at, more = self._seen.get(key, (-ERROR_REPEAT_INTERVAL_S, 0))
        if now - at < ERROR_REPEAT_INTERVAL_S:
            self._seen[key] = at, more + 1
            return False
        self._seen[key] = now, 0
        if more:
            record.msg = f"{record.getMessage()} (repeated {more} times since the last entry)"
            record.args = ()
        return True


class FailureLog:
    """Logging for a retried operation: each cause of failure is logged once, and so is the recovery.

    :param over: the recovery message, without a full stop.
    :param level: the level of failures; ``INFO`` if an alarm also reports them.
    """

    def __init__(self, log: logging.Logger, over: str, level: int = logging.INFO) -> None:
        self._log = log
        self._over = over
        self._usual = level
        self._causes: set[str] = set()
        self._times = 0
        self._since = 0.0
        self._level = level

    def failed(self, text: str, unexpected: bool = False) -> None:
        """Record a failure.

        :param text: a sentence with the cause.
        :param unexpected: True logs the current exception as an error, with its traceback.
        """
        cause = _mask_numbers(text)
        if not self._times:
            self._since = time.monotonic()
            self._level = self._usual
        self._times += 1
        if cause in self._causes or len(self._causes) >= MAX_CAUSES:
            return
        self._causes.add(cause)
        level = max(self._usual, logging.ERROR) if unexpected else self._usual
        self._level = max(self._level, level)
        self._log.log(level, "%s", text, exc_info=unexpected)

    def over(self) -> None:
        """Record that the operation has succeeded, and log the recovery if it had failed before."""
        if not self._times:
            return
        times = "once" if self._times == 1 else f"{self._times} times"
        lasted_s = time.monotonic() - self._since
        self._times = 0
        self._causes.clear()
        level = min(self._level, logging.WARNING)  # Log a recovery as a warning at most, because it needs no action.
        self._log.log(level, "%s, after it had failed %s in %.0f s", self._over, times, lasted_s)


def _mask_numbers(text: str) -> str:
    """Mask numbers, so that messages that only differ in a time or count have the same cause."""
    return re.sub(r"\d+", "0", text)


def _log_uncaught(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
    if issubclass(kind, KeyboardInterrupt):
        sys.__excepthook__(kind, error, traceback)
    else:
        log.critical("The process has failed", exc_info=(kind, error, traceback))


def _log_uncaught_in_thread(failure: threading.ExceptHookArgs) -> None:
    if failure.exc_type is not SystemExit:
        error = failure.exc_value or failure.exc_type()
        name = failure.thread.name if failure.thread else "?"
        log.error("The thread %s has failed", name, exc_info=(failure.exc_type, error, failure.exc_traceback))
