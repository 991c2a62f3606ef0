"""The support file: what it has, what it says is missing, and that no secret is in it."""

import base64
import json
import logging
import subprocess
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from flask_hsmx_cluster.core.i18n.sentence import Sentence, add_translation_keys
from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.history import machine, support, support_file
from flask_hsmx_cluster.history.config import SUPPORT_PARTS

from .pair import Pair


def collect_support_file(pair: Pair, on: str = "A") -> dict[str, Any]:
    with pair.on(on) as gateway:
        extension = SimpleNamespace(send=gateway.agent.control.dispatch)
        with mock.patch.object(support_file, "state", lambda: extension):
            return support_file.collect()


def list_missing_parts(content: dict[str, Any]) -> set[tuple[str, str]]:
    return {(gap["gateway"], gap["part"]) for gap in content["missing"]}


@pytest.mark.slow
def test_the_support_file_has_every_part_of_both_gateways(pair: Pair) -> None:
    for number in range(90):  # more than one page
        pair.record("B", "stall", "warning", f"Stall {number}", *["x" * 500] * 12)
    pair.run(1)
    content = collect_support_file(pair)
    assert [gateway["status"]["node"]["name"] for gateway in content["gateways"]] == ["gateway-1", "gateway-2"]
    assert all(gateway[part] for gateway in content["gateways"] for part in SUPPORT_PARTS)
    assert len(content["gateways"][1]["events"]) == len(pair.world.b.store.events())
    assert content["gateways"][1]["journal"]["agent"]
    assert content["graphs"]["day"]["series"]["rtt_ms"]
    assert list_missing_parts(content) == {("gateway-1", "systemd journal"), ("B", "systemd journal")}


@pytest.mark.slow
@pytest.mark.parametrize("dead", [True, False])
def test_the_support_file_lists_the_missing_parts_of_a_dead_or_refusing_peer(pair: Pair, dead: bool) -> None:
    if dead:
        pair.dead.add("B")
    else:
        del pair.world.b.agent.rpc.handlers._declarations["support"]
    content = collect_support_file(pair)
    assert {("B", "status"), ("B", "journal"), ("B", "latest events")} <= list_missing_parts(content)
    assert content["gateways"][1]["events"]
    assert content["gateways"][0]["status"]


@pytest.mark.slow
def test_the_support_file_contains_no_secret(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    hook = "https://hooks.example/services/T0001/Zx81hookpathsecret?token=Qq72querysecret"
    targets = [
        Target("chat", "webhook", hook, password="signing-Kk91"),
        Target("night", "mail", "mail.example", "gw", 'mail "pw" Mm55', sender="a@x.org", recipients=("b@x.org",)),
    ]
    current = pair.world.a.service.settings()
    pppoe = [{"name": "fibre", "port": "backup0", "user": "hotel", "password": "dial-Pp17"}]
    wanted = {**current["settings"], "notify": [target.as_dict() for target in targets], "pppoe": pppoe}
    pair.world.a.service.propose(wanted, current["revision"])
    for gateway in pair.world.gateways.values():
        config = replace(
            gateway.config,
            database_url="postgresql://app:Db%2F33pass@localhost/hotel",
            services=json.dumps({"guest_checks": [{"secret": "radius-Rr08"}]}),
        )
        monkeypatch.setattr(gateway.agent.get(support.SupportPartProvider), "_config", config)
    key = pair.world.a.store.keys()[0].secret
    quoted = [
        hook,
        "Zx81hookpathsecret",
        "signing-Kk91",
        'mail "pw" Mm55',
        "dial-Pp17",
        "Db/33pass",
        "radius-Rr08",
        key.hex(),
        base64.b64encode(key).decode(),
        "7KQM-2XWP-9RTC-4HVN",
        "https://old.example/Oo44former",
        "amqp://user:Uu26other@host",
        "password=Ww63unknown",
        "Bearer Bb19bearer",
    ]
    for name in "AB":
        for text in quoted:
            pair.record(name, "stall", "warning", Sentence("It failed: %(why)s", why=text), text)
    logging.getLogger("flask_hsmx_cluster.test").error("It failed", exc_info=ValueError(" ".join(quoted)))
    monkeypatch.setattr(support.logs, "logs_to_journal", lambda: True)
    journal = subprocess.CompletedProcess([], 0, "\n".join(quoted).encode())
    monkeypatch.setattr(machine.subprocess, "run", lambda *_, **__: journal)
    content = collect_support_file(pair)
    serialized = json.dumps(add_translation_keys(content))
    for secret in (
        "Zx81",
        "Qq72",
        "Kk91",
        "Mm55",
        "Pp17",
        "33pass",
        "Rr08",
        *quoted[7:10],
        "Oo44",
        "Uu26",
        "Ww63",
        "Bb19",
    ):
        assert secret not in serialized
    assert "https://hooks.example/[redacted]" in serialized
    assert "It failed: [redacted]" in serialized
    assert len(content["gateways"][1]["journal"]["systemd"]) == len(quoted)
    assert not content["missing"]


@pytest.mark.slow
def test_support_file_contains_no_secret_from_earlier_versions_of_the_settings(pair: Pair) -> None:
    for targets in ([Target("chat", "webhook", "https://hooks.example/in/Zx81", password="signing-Kk91")], []):
        current = pair.world.a.service.settings()
        pair.world.a.service.propose(
            {**current["settings"], "notify": [target.as_dict() for target in targets]}, current["revision"]
        )
    pair.record("B", "alarm_notify", "warning", "Cannot POST /in/Zx81 with signing-Kk91")
    for _ in range(2):  # the first pass reads the store, the second the cache
        assert "Cannot POST [redacted] with [redacted]" in json.dumps(collect_support_file(pair))


@pytest.mark.slow
def test_events_in_the_support_file_name_no_database_row(pair: Pair) -> None:
    # Version 0.2 wrote row values into events.
    pair.record("B", "verify_differs", "critical", "The data differs", "public.session: Ss42")
    pair.run(1)
    text = json.dumps(collect_support_file(pair)["gateways"][1]["events"])
    assert "public.session" in text
    assert "Ss42" not in text


def test_the_log_in_memory_is_bounded() -> None:
    recent = support.RecentLogHandler()
    for number in range(2000):
        recent.handle(logging.makeLogRecord({"msg": f"{number} {'x' * (5000 if number == 1998 else 1)}"}))
    assert len(recent.lines) == support.MAX_LOG_LINES
    assert recent.lines[-1].endswith("1999 x")
    assert max(map(len, recent.lines)) <= 1000
