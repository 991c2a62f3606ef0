"""``simulate(app)`` shows both gateways and the lab page on one server. The sample app is built on it."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from flask import Flask, redirect
from flask.testing import FlaskClient

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.core.i18n.simulated import MEASURING, leave_out_measured_times
from flask_hsmx_cluster.errors import ConfigError
from flask_hsmx_cluster.testing import SimulatedPair, get_pair, simulate
from sample_app.demo.simulation import create_app
from sample_app.firmware.models import db
from sample_app.firmware.navigation import NAVIGATION

from ..tools.translations import texts

CLUSTER = "/network/cluster/"
NOTE = "This pair is simulated."


def act(client: FlaskClient, action: str, **where: str) -> int:
    return client.post("/simulated-pair/act", json={"action": action, **where}, headers={"X-Lab": "1"}).status_code


@pytest.fixture
def host(tmp_path: Path) -> Iterator[tuple[FlaskClient, SimulatedPair]]:
    app = Flask("host")
    app.config.update(SECRET_KEY="key", HSMX_CLUSTER_FIRMWARE_VERSION="5.3", HSMX_CLUSTER_STATE_DIR=str(tmp_path))
    cluster = HSMXCluster(app, permission=lambda action: True)
    app.add_url_rule("/", "role", lambda: f'<body data-rule="a > b">{cluster.status()["node"]["name"]}</body>')
    app.add_url_rule("/part", "part", lambda: "<p>A part of a page</p>")
    app.add_url_rule("/away", "away", lambda: redirect("http://10.0.0.101:5000/page"))
    with simulate(app) as pair:
        yield app.test_client(), pair


@pytest.mark.slow
def test_a_hosts_own_app_is_served_by_each_gateway_and_follows_the_virtual_ip(host) -> None:
    client, pair = host
    for path, name in (("/", "gateway-a"), ("/gateway-a/", "gateway-a"), ("/gateway-b/", "gateway-b")):
        assert re.fullmatch(f'<body data-rule="a > b"><link.*{NOTE}.*</aside>{name}</body>', client.get(path).text)
    assert client.get("/part").text == "<p>A part of a page</p>"
    assert client.get("/away").location == "http://localhost/page"

    assert act(client, "pull", gateway="a", cable="no such cable") == 409
    assert act(client, "power_off", gateway="a") == 200
    pair.wait_until(lambda: client.get("/").text.endswith("gateway-b</body>"))
    off = client.get("/gateway-a/")
    assert off.status_code == 502
    assert "Gateway A does not answer" in off.text
    assert NOTE in off.text

    pair.wait_until(lambda: "did not answer on lan0 for … ms" in client.get(CLUSTER + "events").text, 30)
    for page in ("", "events", "history"):
        assert not re.findall(r"\d\sms\b", client.get(CLUSTER + page).text), page
    link = re.search(r'href="([^"]*/incidents/[^"]*)"', client.get(CLUSTER + "history").text)[1]
    incident = re.sub("<[^>]*>", "", client.get(link).text)
    assert "Events and evidence" in incident
    assert not re.findall(r":\d\d\.\d", incident)


@pytest.mark.slow
def test_a_page_names_a_hook_that_was_declared_too_late() -> None:
    app = Flask("host")
    app.config.update(SECRET_KEY="key", HSMX_CLUSTER_FIRMWARE_VERSION="5.3")
    cluster = HSMXCluster(app, permission=lambda action: True)
    with simulate(app):
        cluster.hook("after_active", name="bell")(print)
        with pytest.raises(ConfigError, match="function bell"):
            app.test_client().get(CLUSTER)


def test_measured_times_are_left_out_and_limits_stay() -> None:
    measured = Sentence("no heartbeat on any link for %(ms)s ms", ms=130)
    limit = Sentence("no confirmation within %(ms)s ms", ms=500)
    text = leave_out_measured_times(Sentence("%(one)s; %(other)s", one=measured, other=limit))
    assert text == "no heartbeat on any link for … ms; no confirmation within 500 ms"


@pytest.mark.slow
def test_each_listed_measurement_is_a_text_of_the_package() -> None:
    assert [start for start in MEASURING if not any(forms[0].startswith(start) for forms in texts())] == []


@pytest.fixture(scope="module")
def sample(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FlaskClient]:
    app = create_app(tmp_path_factory.mktemp("sample"))
    app.config["WTF_CSRF_ENABLED"] = False
    with get_pair(app):
        client = app.test_client()
        login = client.get("/gateway-b/vouchers").location
        assert client.post(login, data={"user": "admin", "password": "admin"}).location == "/gateway-b/vouchers"
        yield client
    with app.app_context():
        db.engine.dispose()


@pytest.mark.slow
def test_each_page_of_the_sample_says_that_it_is_simulated(sample: FlaskClient) -> None:
    for path in (item.path for _group, items in NAVIGATION for item in items):
        page = sample.get("/gateway-b" + path)
        assert page.status_code == 200, path
        assert page.text.count(NOTE) == 1, path
        assert "Served by <b>gateway-b</b>" in page.text, path
    for path in ("/login", "/no-such-page", "/simulated-pair/"):
        assert NOTE in sample.get(path).text, path


@pytest.mark.slow
def test_the_sample_uses_the_backup_cable_that_its_lab_page_draws(sample: FlaskClient) -> None:
    assert 'data-cable="backup"' in sample.get("/simulated-pair/").text
    links = get_pair(sample.application).a.call("settings")["settings"]["links"]
    assert {link["kind"] for link in links} == {"sync", "backup"}


@pytest.mark.slow
def test_the_samples_passive_gateway_refuses_a_voucher_and_links_to_this_server(sample: FlaskClient) -> None:
    voucher = {"count": 1, "hours": 24, "devices": 1}
    refused = sample.post("/gateway-b/vouchers", data=voucher, headers={"Accept": "text/html"})
    assert refused.status_code == 409
    assert set(re.findall(r'href="(http[^"]*)"', refused.text)) == {"http://localhost/"}
    assert sample.post("/vouchers", data=voucher).status_code == 302


@pytest.mark.slow
def test_the_samples_network_settings_give_one_simulated_gateway_an_address(sample: FlaskClient) -> None:
    pair = get_pair(sample.application)
    before = pair.b.addresses
    form = {f"addresses-{port}": " ".join(addresses) for port, addresses in before.items()}
    path = "/gateway-b/network/settings"
    assert sample.post(path, data={**form, "addresses-spare0": "10.7.0"}).status_code == 422
    assert (
        "10.7.0.2/24" in sample.post(path, data={**form, "addresses-spare0": "10.7.0.2/24"}, follow_redirects=True).text
    )
    assert "No address yet" not in sample.get(f"/gateway-b{CLUSTER}?tab=settings").text
    assert "No address yet" in sample.get(f"/gateway-a{CLUSTER}?tab=settings").text
    sample.post(path, data=form)
    assert pair.b.addresses == before


@pytest.mark.slow
def test_each_gateway_of_the_sample_has_its_own_licence_and_language(sample: FlaskClient) -> None:
    serials = [re.search(r"FY-[\w-]+", sample.get(f"/gateway-{name}/system/licence").text)[0] for name in "aba"]
    assert serials[0] == serials[2] != serials[1]
    formats = {"date_format": "31.12.2026", "time_zone": "UTC"}
    sample.post("/gateway-b/system/language", data={"interface": "de", **formats})
    pages = [sample.get(f"/gateway-{name}{CLUSTER}").text for name in "ab"]
    sample.post("/gateway-b/system/language", data={"interface": "en", **formats})
    assert ["Einstellungen" in page for page in pages] == [False, True]


@pytest.mark.slow
def test_one_press_dissolves_the_pair_and_leads_to_forming_it(host) -> None:
    client, pair = host
    action = re.search(r'action="([^"]*)"><button[^>]*>Form the pair yourself', client.get("/").text)[1]
    assert client.post(action, headers={"Sec-Fetch-Site": "cross-site"}).status_code == 403
    assert act(client, "power_off", gateway="b") == 200
    page = client.post(action, headers={"Sec-Fetch-Site": "same-origin"}, follow_redirects=True)
    assert "Create a cluster on this gateway" in page.text
    assert [gateway.status()["cluster"] for gateway in pair.gateways] == [None, None]


@pytest.mark.slow
def test_a_simulated_pair_drops_notifications_and_disables_their_test(sample: FlaskClient) -> None:
    gateway = get_pair(sample.application).a
    target = {"name": "night", "kind": "syslog", "address": "udp://192.0.2.7:514"}
    current = gateway.call("settings")
    settings = {**current["settings"], "notify": [target]}
    gateway.call("propose", settings=settings, base_revision=current["revision"])
    assert re.search(r"disabled>Test</button>.*needs real gateways", sample.get(CLUSTER + "notifications").text, re.S)
    report = gateway.call("notify_test", name="night")
    assert (report["delivered"], report["answer"]) == (False, "A simulated pair sends nothing.")


TERMINATED = """
import os, signal, time
import sample_app
from flask_hsmx_cluster.testing import get_pair

app = sample_app.create_app()
print(app.config["HSMX_CLUSTER_STATE_DIR"], get_pair(app).a.machine.root.parent, sep="\\n", flush=True)
os.kill(os.getpid(), signal.SIGTERM)
time.sleep(60)
"""


@pytest.mark.slow
def test_the_sample_deletes_its_directories_after_sigterm() -> None:
    done = subprocess.run(
        [sys.executable, "-c", TERMINATED], cwd=Path(__file__).parents[2], capture_output=True, text=True
    )
    assert [Path(line).exists() for line in done.stdout.splitlines()] == [False, False], done.stderr


@pytest.mark.slow
def test_monitors_are_told_that_the_pair_is_simulated(host) -> None:
    client, _pair = host
    for path in ("health", "ready", "role", "metrics", "api/status"):
        answer = client.get(CLUSTER + path)
        assert (answer.headers["X-HSMX-Simulated"], "simulated" in answer.text) == ("true", True), path


@pytest.mark.slow
def test_no_command_reports_success_for_the_simulated_pair(host) -> None:
    client, pair = host
    run = client.application.test_cli_runner().invoke
    for line, code in (("status", 0), ("status --check", 3), ("failover", 1), ("maintenance on --wait", 1)):
        result = run(args=f"cluster {line}")
        assert (result.exit_code, "is simulated" in result.output) == (code, True), result.output
    assert pair.active is pair.a
    assert "not running" in run(args="cluster agent restart").output
    assert get_pair(client.application) is None


@pytest.mark.slow
@pytest.mark.parametrize("trace", ["agent.sock", "agent.lock"])
@pytest.mark.parametrize("known_to_app", [True, False])
def test_simulate_stands_back_on_a_machine_with_an_agent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], trace: str, known_to_app: bool
) -> None:
    app = Flask("host")
    app.config.update(SECRET_KEY="key", HSMX_CLUSTER_FIRMWARE_VERSION="5.3")
    monkeypatch.setitem(app.config if known_to_app else os.environ, "HSMX_CLUSTER_STATE_DIR", str(tmp_path))
    cluster = HSMXCluster(app, permission=lambda action: True)
    (tmp_path / trace).touch()
    assert (simulate(app), get_pair(app), cluster.role()) == (None, None, "unknown")
    assert str(tmp_path / trace) in capsys.readouterr().err
