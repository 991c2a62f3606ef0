"""The notifications of a running pair reach servers in the guests' network."""

import base64
import contextlib
import email
import email.policy
import socket
import socketserver
import ssl
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from flask_hsmx_cluster.core.settings.notify import Target
from sample_app import https
from sample_app.lab import Gateway, Lab, form, wait_for_roles
from tests.support.waiting import wait_until
from tests.unit.notify.servers import MAIL, FakeMailServer, run_server

from .pages import Visitor
from .stand_ins import KEY, Monitor
from .wire import fingerprint


def told_by(gateway: Gateway) -> str:
    """Return what the job that tells people did last."""
    return str(next(job["result"] for job in gateway.call("status")["jobs"] if job["name"] == "notifications"))


def test_failover_sends_exactly_one_notification_to_the_monitoring_server() -> None:
    monitor = Monitor()
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(Lab(sync="switch", backup="switch"))
        lab.start()
        form(lab)
        stack.enter_context(monitor.listening(lab.client, 8080))
        active = lab.a
        survivor = lab.b
        set_target(active, Target("noc", "webhook", "http://10.0.0.50:8080/alarms", password=KEY))
        assert active.cli("notify", "test", "noc")["answer"] == "10.0.0.50 answered 204 No Content"
        wait_until(lambda: told_by(survivor) == "forwarded to the active gateway", lambda: told_by(survivor))
        lab.faults.power_off(active)
        wait_until(
            lambda: monitor.count("event", "active") and monitor.count("raised", "peer"),
            lambda: f"{monitor.news} {survivor.log('agent')[-3000:]}",
        )
        lab.faults.power_on(active)
        wait_for_roles(lab, active=survivor)
        wait_until(lambda: told_by(active) == "forwarded to the active gateway", lambda: told_by(active))
    happened = Counter(
        (notice["state"], notice["key"], notice["gateway"]) for notice in monitor.news if notice["state"] != "test"
    )
    assert happened["event", "active", survivor.node_name] == 1 == happened["raised", "peer", survivor.node_name]
    assert set(happened.values()) == {1} and all(monitor.signed), happened


def test_a_mail_is_sent_with_tls_and_a_login(lab: Lab, tmp_path: Path) -> None:
    pem = https.make(["mail.example.com"], 1)
    (tmp_path / "server.pem").write_bytes(pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    box = FakeMailServer(context)
    with lab.client.entered():
        server = socketserver.TCPServer(("10.0.0.50", 587), box.handler())
    trust = fingerprint(x509.load_pem_x509_certificate(pem))
    target = replace(MAIL, address="10.0.0.50", security="starttls", user="hotel", password="geheim", fingerprint=trust)
    with run_server(server):
        active = wait_for_roles(lab)
        set_target(lab.other(active), target)  # the password has to reach the active gateway
        assert "accepted the e-mail" in active.cli("notify", "test", target.name)["answer"]
    login = "AUTH PLAIN " + base64.b64encode(b"\0hotel\0geheim").decode()
    assert box.words.index("STARTTLS") < box.words.index(login)
    assert box.mails


def set_target(gateway: Gateway, target: Target) -> None:
    current = gateway.call("settings")
    wanted = {**current["settings"], "notify": [target.as_dict()]}
    gateway.call("propose", settings=wanted, base_revision=current["revision"])


@pytest.mark.thorough
def test_the_page_reports_a_test_whose_target_hangs(firmwares: Lab) -> None:
    active = wait_for_roles(firmwares)
    with firmwares.client.socket(socket.AF_INET, socket.SOCK_STREAM) as mute:
        mute.bind(("10.0.0.50", 8080))
        mute.listen()  # the kernel accepts the connection, and nobody answers
        set_target(active, Target("noc", "webhook", "http://10.0.0.50:8080/alarms"))
        page = Visitor(firmwares.client, firmwares.virtual_ip).open("/network/cluster/notifications").press("Test noc")
    assert page.status == 200
    assert "to noc: not delivered." in page.text
    assert active.role() == "active"


@pytest.mark.thorough
def test_the_newest_subject_has_the_verdict_by_which_the_person_on_duty_goes(firmwares: Lab) -> None:
    lab = firmwares
    box = FakeMailServer(starttls=False)

    def list_subjects() -> list[str]:
        return [email.message_from_bytes(mail, policy=email.policy.default)["Subject"] for mail in box.mails]

    def wait_for_verdict(verdict: str) -> None:
        wait_until(lambda: f"({verdict})" in "".join(list_subjects()[-1:]), lambda: str(list_subjects()), 180)

    with lab.client.entered():
        server = socketserver.TCPServer(("10.0.0.50", 2525), box.handler())
    with run_server(server):
        active = wait_for_roles(lab)
        addresses = {"sender": "gateway@example.com", "recipients": ("night@example.com",)}
        set_target(active, Target("night", "mail", "10.0.0.50:2525", security="none", **addresses))
        spare = lab.other(active)
        lab.faults.pull(spare, "lan")
        wait_for_verdict("Guests are online, but without a spare gateway")
        lab.faults.plug(spare, "lan")
        wait_for_verdict("Guests are online and protected")
