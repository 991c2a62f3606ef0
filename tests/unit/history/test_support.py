"""The support file: what it has, what it says is missing, and that no secret is in it."""

from __future__ import annotations

import base64
import json
import logging
import subprocess
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from flask_hsmx_cluster.history import machine, support, support_file
from flask_hsmx_cluster.history.config import SUPPORT_PARTS
from flask_hsmx_cluster.notify.config import Target
from flask_hsmx_cluster.sentence import Sentence, with_keys

from .pair import Pair


def collected(pair: Pair, on: str = "A") -> dict[str, Any]:
    with pair.on(on) as gateway:
        extension = SimpleNamespace(send=gateway.agent.control.dispatch)
        with mock.patch.object(support_file, "state", lambda: extension):
            return support_file.collect()


def missing(found: dict[str, Any]) -> set[tuple[str, str]]:
    return {(one["gateway"], one["part"]) for one in found["missing"]}


def test_it_has_every_part_of_both_gateways(pair: Pair) -> None:
    for number in range(90):  # more than one page
        pair.record("B", "stall", "warning", f"Stall {number}", *["x" * 500] * 12)
    pair.run(1)
    found = collected(pair)
    assert [gateway["status"]["node"]["name"] for gateway in found["gateways"]] == ["gateway-1", "gateway-2"]
    assert all(gateway[part] for gateway in found["gateways"] for part in SUPPORT_PARTS)
    assert len(found["gateways"][1]["events"]) == len(pair.world.b.store.events())
    assert found["gateways"][1]["journal"]["agent"]
    assert found["graphs"]["day"]["series"]["rtt_ms"]
    assert missing(found) == {("gateway-1", "systemd journal"), ("B", "systemd journal")}


@pytest.mark.parametrize("dead", [True, False])
def test_it_says_what_a_dead_or_older_gateway_did_not_add(pair: Pair, dead: bool) -> None:
    if dead:
        pair.dead.add("B")
    else:
        del pair.world.b.agent.rpc.handlers._declarations["support"]
    found = collected(pair)
    assert {("B", "status"), ("B", "journal"), ("B", "latest events")} <= missing(found)
    assert found["gateways"][1]["events"]
    assert found["gateways"][0]["status"]


def test_no_secret_is_in_it(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    hook = "https://hooks.example/services/T0001/Zx81hookpathsecret?token=Qq72querysecret"
    targets = [
        Target("chat", "webhook", hook, password="signing-Kk91"),
        Target("night", "mail", "mail.example", "gw", 'mail "pw" Mm55', sender="a@x.org", recipients=("b@x.org",)),
    ]
    held = pair.world.a.service.settings()
    pppoe = [{"name": "fibre", "port": "backup0", "user": "hotel", "password": "dial-Pp17"}]
    wanted = {**held["settings"], "notify": [target.as_dict() for target in targets], "pppoe": pppoe}
    pair.world.a.service.propose(wanted, held["revision"])
    for gateway in pair.world.gateways.values():
        config = replace(
            gateway.config,
            database_url="postgresql://app:Db%2F33pass@localhost/hotel",
            services=json.dumps({"guest_checks": [{"secret": "radius-Rr08"}]}),
        )
        monkeypatch.setattr(gateway.agent.cluster, "config", config)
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
    monkeypatch.setattr(support.logs, "to_journal", lambda: True)
    journal = subprocess.CompletedProcess([], 0, "\n".join(quoted).encode())
    monkeypatch.setattr(machine.subprocess, "run", lambda *_, **__: journal)
    found = collected(pair)
    whole = json.dumps(with_keys(found))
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
        assert secret not in whole
    assert "https://hooks.example/[redacted]" in whole
    assert "It failed: [redacted]" in whole
    assert len(found["gateways"][1]["journal"]["systemd"]) == len(quoted)
    assert not found["missing"]


def test_no_secret_of_a_former_revision_is_in_it(pair: Pair) -> None:
    for targets in ([Target("chat", "webhook", "https://hooks.example/in/Zx81", password="signing-Kk91")], []):
        held = pair.world.a.service.settings()
        pair.world.a.service.propose(
            {**held["settings"], "notify": [one.as_dict() for one in targets]}, held["revision"]
        )
    pair.record("B", "alarm_notify", "warning", "Cannot POST /in/Zx81 with signing-Kk91")
    for _ in range(2):  # read from the store, then remembered
        assert "Cannot POST [redacted] with [redacted]" in json.dumps(collected(pair))


def test_its_events_name_no_row(pair: Pair) -> None:
    pair.record("B", "verify_differs", "critical", "The data differs", "public.session: Ss42")  # as version 0.2 did
    pair.run(1)
    text = json.dumps(collected(pair)["gateways"][1]["events"])
    assert "public.session" in text
    assert "Ss42" not in text


def test_the_log_in_memory_is_bounded() -> None:
    recent = support.RecentLog()
    for number in range(2000):
        recent.handle(logging.makeLogRecord({"msg": f"{number} {'x' * (5000 if number == 1998 else 1)}"}))
    assert len(recent.lines) == support.MAX_LOG_LINES
    assert recent.lines[-1].endswith("1999 x")
    assert max(map(len, recent.lines)) <= 1000
