"""A draining gateway lets accepted web requests finish before its database refuses writes."""

from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.linux import nftables
from flask_hsmx_cluster.files.participant import FileSync
from flask_hsmx_cluster.services import drain
from flask_hsmx_cluster.services.interface import Transition

CONNECTION = "0 0 10.0.0.1:80 10.0.0.50:40000 cubic wscale:7,7 rto:204 cwnd:10 "
OPEN = CONNECTION + "bytes_received:310 lastsnd:24 lastrcv:24 lastack:24"


@pytest.mark.parametrize(
    ("details", "is_open"),
    [
        pytest.param("segs_in:2", True, id="just connected"),
        pytest.param("bytes_received:310 lastsnd:24 lastrcv:24", True, id="first request"),
        pytest.param("bytes_sent:512 bytes_received:620 lastsnd:4000", True, id="next request"),
        pytest.param("bytes_sent:512 bytes_received:310 lastrcv:24", False, id="answered"),
        pytest.param("bytes_sent:512 bytes_received:310 lastsnd:8 lastrcv:8", False, id="answered at once"),
        pytest.param("bytes_received:310 lastsnd:9000 lastrcv:9000", False, id="long poll"),
    ],
)
def test_only_a_recent_request_without_an_answer_is_open(monkeypatch, details, is_open):
    monkeypatch.setattr(nftables, "run", lambda *_argv, **_options: CONNECTION + details)
    assert drain.list_open_requests(80) == ({"10.0.0.50:40000"} if is_open else set())


@pytest.mark.parametrize(
    ("ages", "is_open"),
    [
        pytest.param("lastsnd:24 lastrcv:24", True, id="handshake in the same tick"),
        pytest.param("lastsnd:20 lastrcv:24", True, id="session ticket after the request"),
        pytest.param("lastsnd:4 lastrcv:64", False, id="answered"),
        pytest.param("lastsnd:9000 lastrcv:9000", False, id="idle"),
    ],
)
def test_what_https_sends_by_itself_is_no_answer(monkeypatch, ages, is_open):
    listing = f"{CONNECTION.replace(':80', ':443')} bytes_sent:2100 {ages}"
    monkeypatch.setattr(nftables, "run", lambda *_argv, **_options: listing)
    assert bool(drain.list_open_requests(80)) is is_open


def test_files_are_awaited_after_the_last_request():
    assert drain.Drain.order > FileSync.order  # a handover goes from the highest to the lowest


def aged(seconds):
    return OPEN.replace(":24", f":{seconds * 1000:.0f}")


def fail(_now):
    raise nftables.ToolFailed("ss is not installed.")


@pytest.mark.parametrize(
    ("list_connections", "begins_at", "ends_at"),
    [
        pytest.param(lambda _now: "", 0, 0, id="idle"),
        pytest.param(lambda now: OPEN if now < 0.1 else "", 0, 0.1, id="one sale"),
        pytest.param(lambda now: aged(now) if now < 0.5 else "", 0, 0.5, id="slow sale"),
        pytest.param(lambda now: aged(now + 0.4) if now < 0.6 else "", 0, 0.6, id="slow sale that was queued"),
        pytest.param(lambda now: aged(now + 9), 0, 0, id="long poll"),
        pytest.param(lambda _now: OPEN, 0.8, 0.8, id="no time left"),
        pytest.param(lambda _now: OPEN, 0, 0.7, id="hung app"),
        pytest.param(lambda _now: OPEN, 0.4, 0.7, id="after slow hooks"),
        pytest.param(lambda now: OPEN if now < 0.1 else OPEN.replace("40000", "40001"), 0, 0.1, id="later request"),
        pytest.param(fail, 0, 0, id="no listing"),
    ],
)
def test_handover_waits_for_open_requests_within_its_time(monkeypatch, list_connections, begins_at, ends_at):
    passed = [begins_at]
    monkeypatch.setattr(drain, "boot_time_s", lambda: sum(passed))
    monkeypatch.setattr(drain, "time", SimpleNamespace(sleep=passed.append))
    monkeypatch.setattr(drain, "_read_ports", list)
    monkeypatch.setattr(nftables, "run", lambda tool, *_, **__: list_connections(sum(passed)) if tool == "ss" else "")
    transition = Transition(drains=True)
    drain.Drain(transition).before_passive()
    assert transition.silenced
    assert sum(passed) == pytest.approx(ends_at, abs=0.01)
