"""The log of every process: priorities for the journal, no repetition."""

import logging
import os
import subprocess
import sys
from typing import Any

import pytest

from flask_hsmx_cluster.core import logs
from flask_hsmx_cluster.core.decision import reasons
from flask_hsmx_cluster.core.decision.model import HandoverReason
from flask_hsmx_cluster.core.health import log as event_log
from flask_hsmx_cluster.core.health.alarm_journal import AlarmJournal
from flask_hsmx_cluster.core.health.alarms import Alarm, AlarmRegistry
from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.core.logs import FailureLog, RepeatedErrorFilter
from flask_hsmx_cluster.errors import ClusterError

log = logging.getLogger("flask_hsmx_cluster.test")
SAYS = """
import logging, threading
from flask_hsmx_cluster.core import logs
logs.set_up()
log = logging.getLogger("flask_hsmx_cluster.test")
log.debug("hidden")
log.info("first\\nsecond")
log.warning("third")
logging.getLogger("host").error("fourth")
thread = threading.Thread(target=lambda: 1 / 0, name="fifth")
thread.start()
thread.join()
raise ValueError("sixth")
"""


def capture_log_lines(logs_to_journal: bool, code: str = SAYS, status: int = 1) -> list[str]:
    read, write = os.pipe()
    pipe_stat = os.fstat(write)
    stream = (
        f"{pipe_stat.st_dev}:{pipe_stat.st_ino}" if logs_to_journal else "1:2"
    )  # inherited, but standard error was redirected
    environment = {**os.environ, "JOURNAL_STREAM": stream}
    with os.fdopen(read) as output:
        process = subprocess.Popen([sys.executable, "-c", code], stderr=write, env=environment)
        os.close(write)
        lines = output.read().splitlines()
    assert process.wait() == status
    return lines


def test_in_the_journal_each_line_has_its_priority_and_no_time() -> None:
    lines = capture_log_lines(logs_to_journal=True)
    assert lines[:3] == ["<6>first\\nsecond", "<4>third", "<3>host: fourth"]
    assert lines[3] == "<3>The thread fifth has failed"
    failed = lines.index("<2>The process has failed")
    assert all(line.startswith("<3>") for line in lines[3:failed]), "a traceback, too"
    assert all(line.startswith("<2>") for line in lines[failed:])
    assert lines[-1] == "<2>ValueError: sixth"


@pytest.mark.parametrize("logs_to_journal", [True, False])
def test_log_escapes_guest_input_and_omits_database_row_values(logs_to_journal: bool) -> None:
    code = r"""
import logging
from flask_hsmx_cluster.core import logs
logs.set_up()
guest, row = "Ann\nFAKE\r\x1b]0;\x9b\u2028FAKE", "hunter" + "2"
logging.getLogger("flask_hsmx_cluster.test").info("Applied %s", guest)
try:
    raise KeyError(f"password={row}")
except KeyError:
    raise ValueError(f"refused {guest}\nDETAIL:  Key (name)=(a\n{row}) already exists.")
"""
    lines = capture_log_lines(logs_to_journal, code)
    assert lines[0].endswith(r"Applied Ann\nFAKE\r\x1b]0;\x9b\u2028FAKE")
    assert lines[-1].endswith(r"ValueError: refused Ann\nFAKE\r\x1b]0;\x9b\u2028FAKE")
    assert all(line.isprintable() and "hunter2" not in line for line in lines)


@pytest.mark.slow
def test_a_failing_command_under_systemd_logs_at_error_priority() -> None:
    code = """
from flask_hsmx_cluster import errors
from flask_hsmx_cluster.core.cli import base
base.print_error(errors.ConfigError("It is wrong.", "Correct it."))
"""
    assert capture_log_lines(logs_to_journal=True, code=code, status=0) == ["<3>Error: It is wrong.", "<3>Correct it."]
    assert capture_log_lines(logs_to_journal=False, code=code, status=0) == ["Error: It is wrong.", "Correct it."]


def test_outside_the_journal_a_log_line_has_time_and_level() -> None:
    lines = capture_log_lines(logs_to_journal=False)
    assert lines[0].endswith(" INFO flask_hsmx_cluster.test: first\\nsecond")
    assert lines[0][:2] == "20"
    assert lines[1].endswith(" WARNING flask_hsmx_cluster.test: third")


def list_log_levels(caplog: pytest.LogCaptureFixture) -> list[tuple[int, str]]:
    return [(record.levelno, record.getMessage()) for record in caplog.records]


def test_a_recurring_failure_is_logged_once_per_cause_and_on_recovery(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    trouble = FailureLog(log, "It works again", logging.WARNING)
    trouble.over()
    for number in range(3):
        trouble.failed(f"No answer within {number}.5 s")
        trouble.failed("No route")
    trouble.over()
    trouble.over()
    assert list_log_levels(caplog) == [
        (30, "No answer within 0.5 s"),
        (30, "No route"),
        (30, "It works again, after it had failed 6 times in 0 s"),
    ]
    trouble.failed("No route")
    assert list_log_levels(caplog)[3:] == [(30, "No route")], "it has begun again"


def test_only_unexpected_errors_log_a_traceback(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    trouble = FailureLog(log, "It works again")
    trouble.failed("PostgreSQL is being restarted")
    try:
        raise ValueError("odd")
    except ValueError:
        trouble.failed("odd", unexpected=True)
    first, second = caplog.records
    assert (first.levelno, first.exc_text) == (logging.INFO, None)
    assert second.levelno == logging.ERROR
    assert "Traceback" in str(second.exc_text)


def test_repeated_error_from_the_same_line_is_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [1000.0]
    passed = []
    monkeypatch.setattr(logs.time, "monotonic", lambda: now[0])
    once = RepeatedErrorFilter()

    def fail(error: Any) -> None:
        try:
            raise error
        except ClusterError:
            record = log.makeRecord(log.name, logging.ERROR, "", 0, "%s failed", (error,), sys.exc_info())
            if once.filter(record):
                passed.append(record.getMessage())

    for number in range(3):
        fail(ClusterError(f"try {number}"))
    fail(ClusterError("another job"))
    assert passed == ["try 0 failed", "another job failed"]
    now[0] += logs.ERROR_REPEAT_INTERVAL_S
    fail(ClusterError("try 3"))
    assert passed[2:] == ["try 3 failed (repeated 2 times since the last entry)"]


@pytest.mark.parametrize(
    ("kind", "severity", "text", "expected"),
    [
        ("active", "info", reasons.REQUESTED, logging.INFO),
        ("active", "info", "gw-a had a fault (disk nearly full)", logging.WARNING),
        ("active", "info", "gw-a is gone: no answer", logging.WARNING),
        ("peer_lost", "warning", "gw-a is not heard any more", logging.INFO),
        ("peer_stopped", "warning", "gw-a's agent was stopped", logging.INFO),
        ("maintenance", "info", "Maintenance has begun", logging.INFO),
        ("renew_failed", "critical", "The lease could not be renewed", logging.ERROR),
    ],
)
def test_only_events_that_need_attention_are_warnings(kind: str, severity: str, text: str, expected: int) -> None:
    assert event_log.get_event_level(kind, severity, {"reason": reasons.get_code(text)}) == expected


@pytest.mark.parametrize(
    ("why", "expected"),
    [
        (reasons.received("gw-a")[HandoverReason.STOP], logging.INFO),
        (reasons.received("its agent was stopped")[HandoverReason.HEALTH], logging.WARNING),
    ],
)
def test_log_level_depends_on_the_reason_code_not_its_text(why: Sentence, expected: int) -> None:
    assert event_log.get_event_level("active", "info", {"reason": reasons.get_code(why)}) == expected


def test_an_alarm_is_in_the_log_when_it_begins_gets_worse_and_ends(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    journal = AlarmJournal(event_log.log_event)
    registry = AlarmRegistry(journal)
    for severity, days in (("warning", 5), ("warning", 4), ("critical", 2), ("critical", 2)):
        registry.update([Alarm("certificate", severity, f"It ends in {days} days.", "Renew it.")], 0.0)
        journal.write_to_log(registry.as_dicts(0.0))
    registry.update([], 0.0)
    assert list_log_levels(caplog) == [
        (30, "It ends in 5 days. Renew it."),
        (40, "It ends in 2 days. Renew it."),
        (30, "Cleared: It ends in 2 days."),
    ]
