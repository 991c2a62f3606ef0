"""The page *Notifications* and ``flask cluster notify``: what they show, accept and hide."""

import json
import re
from typing import Any

import pytest
from click.testing import Result
from flask import Flask
from flask.testing import FlaskClient

from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.notify.targets import describe_state

from .conftest import PREFIX, fetch_revision
from .examples import GOOD
from .pages import find_field_messages, value
from .real_agent import RealAgent
from .replies import TESTED

PAGE = f"{PREFIX}/notifications"
TYPED = {
    "name": "night",
    "address": "mail.example.com",
    "security": "tls",
    "user": "gateway",
    "password": "geheim",
    "sender": "g@example.com",
    "recipients": "a@example.com, b@example.com",
    "least": "critical",
    "repeat_min": "30",
    "remind_h": "24",
    "enabled": "y",
}
ROW = Target(
    "night",
    "mail",
    "mail.example.com",
    "gateway",
    "",
    "tls",
    "g@example.com",
    ("a@example.com", "b@example.com"),
    least="critical",
).as_dict()
STANDING = {
    "name": "night",
    "waiting": 0,
    "failures": 0,
    "error": "",
    "delivered_s": 5.0,
    "next_s": None,
    "speaks": True,
}


def post_form(client: FlaskClient, path: str, revision: int | None = None, **typed: str) -> Any:
    return client.post(f"{PAGE}{path}", data={"base_revision": str(revision or fetch_revision(client)), **typed})


def saved_targets(agent: RealAgent) -> list[dict[str, Any]]:
    assert agent.settings is not None
    rows: list[dict[str, Any]] = agent.settings.get("notify", [])
    return rows


@pytest.fixture
def with_target(editable: RealAgent) -> RealAgent:
    """A cluster with a target."""
    editable.save(notify=[{**ROW, "password": "geheim"}])
    editable.amend("status", notify=[STANDING])
    editable.dictate(notify_test=TESTED)
    return editable


def run(app: Flask, *arguments: str, text: str = "") -> Result:
    return app.test_cli_runner().invoke(args=["cluster", "notify", *arguments], input=text)


@pytest.mark.slow
def test_notification_target_of_each_kind_is_added(client: FlaskClient, editable: RealAgent) -> None:
    assert "Nobody is notified of alarms yet" in client.get(PAGE).text
    assert post_form(client, "/mail", **TYPED).status_code == 303
    assert editable.list_arguments("propose")[0]["settings"]["notify"] == [{**ROW, "password": "geheim"}]
    common = {"least": "warning", "repeat_min": "5", "remind_h": "0", "enabled": "y"}
    hook = {"name": "noc", "address": "https://x.example/a?b=1", "fingerprint": "AB:" * 31 + "AB", **common}
    assert post_form(client, "/webhook", **hook, password="key").status_code == 303
    assert post_form(client, "/syslog", name="log", address="udp://192.0.2.7", **common).status_code == 303
    assert [entry["kind"] for entry in saved_targets(editable)] == ["mail", "webhook", "syslog"]
    assert saved_targets(editable)[1]["fingerprint"] == "ab" * 32
    assert saved_targets(editable)[2]["repeat_min"] == 5


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "typed", "message"),
    [
        ("mail", {"name": "a b"}, "is not a valid name for a notification target"),
        ("mail", {"address": "http://mail"}, "is not a valid server address"),
        ("mail", {"sender": "g@example.com\r\nBcc: x@example.com"}, "cannot be read"),
        ("mail", {"sender": "g@example.com> SIZE=1"}, "is not a valid e-mail address"),
        ("mail", {"recipients": ""}, "has no recipients"),
        ("mail", {"security": "none"}, "sent unencrypted"),
        ("mail", {"repeat_min": "0"}, "a whole number from 1 to 1440"),
        ("webhook", {"address": "file:///etc/passwd"}, "is not valid"),
        ("webhook", {"address": "gopher://x/"}, "is not valid"),
        ("webhook", {"address": "https://user:pw@x.example/"}, "without spaces or a user name"),
        ("webhook", {"address": "https://x.example/", "fingerprint": "zz"}, "fingerprint is invalid"),
        ("syslog", {"address": "unix:dev/log"}, "is not a valid server address"),
        ("syslog", {"address": "tcp://x:99999"}, "is not a valid server address"),
    ],
)
def test_form_errors_are_shown_without_the_password(
    client: FlaskClient, editable: RealAgent, kind: str, typed: dict[str, str], message: str
) -> None:
    answer = post_form(client, f"/{kind}", **{**TYPED, **typed})
    assert answer.status_code == 422
    assert message in answer.text
    assert "geheim" not in answer.text
    assert not saved_targets(editable)


@pytest.mark.slow
def test_notification_target_state_is_shown_without_the_password(client: FlaskClient, with_target: RealAgent) -> None:
    assert "Everything was delivered" in client.get(PAGE).text
    with_target.amend(
        "status", notify=[STANDING | {"failures": 3, "error": "mail.example.com refuses <the> connection."}]
    )
    page = client.get(PAGE).text
    assert "Delivery failed 3 times in a row: mail.example.com refuses &lt;the&gt; connection." in page
    form = client.get(f"{PAGE}/target/night").text
    assert 'value="a@example.com, b@example.com"' in form
    assert "geheim" not in form
    assert client.get(f"{PAGE}/target/other").status_code != 200


@pytest.mark.slow
def test_editing_a_target_keeps_its_name_and_its_stored_password(client: FlaskClient, with_target: RealAgent) -> None:
    changed = {**TYPED, "name": "else", "password": "", "least": "info"}
    assert post_form(client, "/target/night", **changed).status_code == 303
    assert saved_targets(with_target) == [{**ROW, "least": "info"}]
    assert post_form(client, "/target/night", revision=1, **TYPED).status_code == 409, "somebody saved meanwhile"


@pytest.mark.slow
def test_sending_a_test_notification_shows_the_servers_reply(client: FlaskClient, with_target: RealAgent) -> None:
    assert post_form(client, "/target/night/test").status_code == 303
    assert "delivered. It answered 200 OK." in client.get(PAGE).text
    with_target.dictate(notify_test=TESTED | {"delivered": False, "answer": "mail.example.com refuses the connection."})
    post_form(client, "/target/night/test")
    (flashed,) = re.findall(r"<p [^>]*data-flash.*?</p>", client.get(PAGE).text, re.DOTALL)
    assert "not delivered. mail.example.com refuses the connection." in flashed
    assert "hsmx-bad" in flashed
    assert "✓" not in flashed


@pytest.mark.slow
def test_notification_target_is_removed(client: FlaskClient, with_target: RealAgent) -> None:
    assert post_form(client, "/target/night/remove").status_code == 303
    assert saved_targets(with_target) == []


@pytest.mark.slow
def test_element_ids_are_unique_and_each_label_has_its_field(client: FlaskClient, with_target: RealAgent) -> None:
    page = client.get(PAGE).text
    ids = re.findall(r' id="([^"]+)"', page)
    labels = re.findall(r'<label for="([^"]+)"', page)
    assert len(ids) == len(set(ids))
    assert set(labels) <= set(ids)
    assert "mail-address" in labels


@pytest.mark.slow
def test_viewer_cannot_change_notification_targets(make_app: Any, with_target: RealAgent) -> None:
    app: Flask = make_app(WTF_CSRF_ENABLED=False, permission=lambda action: action == "view")
    viewer = app.test_client()
    assert "Add a webhook" not in viewer.get(PAGE).text
    for path in ("/mail", "/target/night", "/target/night/remove", "/target/night/test"):
        assert post_form(viewer, path, **TYPED).status_code == 403


@pytest.mark.slow
def test_command_line_manages_notification_targets(app: Flask, with_target: RealAgent) -> None:
    assert "Everything was delivered" in run(app, "list").stdout
    (row,) = json.loads(run(app, "list", "--json").stdout)["targets"]
    assert row["standing"]["failures"] == 0
    assert row["password"] == ""
    added = run(app, "add", "webhook", "noc", "--address", "https://x.example/", "--password-stdin", text="key\n")
    assert added.exit_code == 0, added.output
    (proposal,) = with_target.list_arguments("propose")
    assert proposal["settings"]["notify"][1] == Target("noc", "webhook", "https://x.example/", password="key").as_dict()
    assert run(app, "add", "webhook", "noc", "--address", "https://x.example/").exit_code == 1
    assert run(app, "add", "syslog", "log", "--address", "file:///x").exit_code == 1
    assert run(app, "change", "noc", "--least", "critical", "--off").exit_code == 0
    assert saved_targets(with_target)[1]["least"] == "critical"
    assert saved_targets(with_target)[1]["enabled"] is False
    assert "It answered 200 OK." in run(app, "test", "noc").output
    with_target.dictate(notify_test=TESTED | {"delivered": False})
    assert run(app, "test", "noc").exit_code == 1
    assert run(app, "remove", "noc").exit_code == 0
    assert len(saved_targets(with_target)) == 1


@pytest.mark.slow
def test_saving_other_pages_preserves_notification_targets(client: FlaskClient, with_target: RealAgent) -> None:
    form = {**GOOD, "base_revision": with_target.revision, "announce_refresh_s": "50"}
    assert client.post(f"{PREFIX}/", data=form).status_code == 303
    assert with_target.settings is not None
    assert with_target.settings["advanced"]["announce_refresh_s"] == 50
    assert with_target.settings["notify"] == [ROW]


@pytest.mark.slow
def test_a_long_webhook_url_is_not_truncated(client: FlaskClient, editable: RealAgent) -> None:
    url = f"https://x.example/workflows/{'0' * 300}?sig=x"
    assert not re.search(r'<input[^>]*maxlength[^>]*name="(address|password|recipients)"', client.get(PAGE).text)
    assert post_form(client, "/webhook", **{**TYPED, "address": url}).status_code == 303
    assert saved_targets(editable)[0]["address"] == url


@pytest.mark.parametrize(
    ("field", "typed", "message"),
    [
        ("address", "x" * 3000, "longer than 2000 characters"),
        ("password", "x" * 201, "longer than 200 characters"),
        ("recipients", " ".join(f"u{n}@example.com" for n in range(9)), "at most 8 recipients"),
        ("recipients", "night@example..com", "is not a valid e-mail address"),
    ],
    ids=["address", "password", "nine", "typo"],
)
def test_validation_error_is_readable_and_shown_at_its_field(
    client: FlaskClient, editable: RealAgent, field: str, typed: str, message: str
) -> None:
    page = post_form(client, "/mail", **{**TYPED, field: typed}).text
    assert message in page.partition(f'id="mail-{field}-messages"')[2]
    assert "ValueError" not in page
    assert not saved_targets(editable)


@pytest.mark.slow
def test_web_page_cli_and_rest_api_normalise_notification_targets_identically(
    client: FlaskClient, app: Flask, editable: RealAgent
) -> None:
    post_form(client, "/mail", **{**TYPED, "recipients": "Night Desk <a@example.com>; b@example.com"})
    assert run(app, "add", "syslog", "log", "--address", "192.0.2.7:514").exit_code == 0
    assert "not a valid e-mail address" in run(app, "change", "night", "--to", "night@example..com").output
    settings = client.get(f"{PREFIX}/api/settings").json["settings"]  # type: ignore[index]
    assert (settings["notify"][0]["recipients"], saved_targets(editable)[1]["address"]) == (
        ROW["recipients"],
        "udp://192.0.2.7:514",
    )
    settings["notify"][1]["address"] = "@@192.0.2.8"
    for revision, encoding in enumerate(("utf-8-sig", "utf-16"), editable.revision):
        body = json.dumps({"settings": settings, "base_revision": revision}).encode(encoding)
        headers = {"X-HSMX-Cluster": "1", "Content-Type": "application/json"}
        assert client.post(f"{PREFIX}/api/settings", data=body, headers=headers).status_code == 200
    assert saved_targets(editable)[1]["address"] == "tcp://192.0.2.8:514"


def test_status_page_says_when_no_one_receives_notifications(
    client: FlaskClient, app: Flask, paired: RealAgent
) -> None:
    def shown() -> list[bool]:
        texts = client.get(f"{PREFIX}/").text, app.test_cli_runner().invoke(args=["cluster", "status"]).output
        return ["Nobody is notified of alarms." in text for text in texts]

    assert shown() == [True, True]
    paired.amend("status", notify=[dict(STANDING)])
    assert shown() == [False, False]


@pytest.mark.parametrize(("changes", "style"), [({}, "ok"), ({"delivered_s": None}, ""), ({"speaks": False}, "")])
def test_only_a_delivery_earns_a_tick(client: FlaskClient, changes: dict[str, Any], style: str) -> None:
    with client.application.test_request_context():
        assert describe_state({"enabled": True}, STANDING | changes)[1] == style


@pytest.mark.slow
def test_a_signing_key_is_asked_for_again_after_an_error(client: FlaskClient, editable: RealAgent) -> None:
    typed = {"address": "https://noc.example/alarms", "least": "warning", "repeat_min": "30", "remind_h": "24"}
    refused = post_form(client, "/webhook", **typed, name="my hook", password="geheim").text
    assert "except for the password or key" in refused
    assert "Fill it in again" in find_field_messages(refused, "webhook-password")
    assert "geheim" not in refused

    typed |= {"name": "hook", "password": "", "password-typed": value(refused, "password-typed")}
    outdated = post_form(client, "/webhook", revision=1, **typed).text
    assert value(outdated, "password-typed"), "another error does not end the question"
    omitted = post_form(client, "/webhook", **typed).text
    assert "You had filled in this field" in find_field_messages(omitted, "webhook-password")
    assert "password-typed" not in omitted, "pressing the button again leaves it empty"
    assert not saved_targets(editable)

    assert post_form(client, "/webhook", **typed | {"password": "geheim"}).status_code == 303


@pytest.mark.slow
def test_a_test_that_reaches_some_recipients_is_not_called_undelivered(
    client: FlaskClient, with_target: RealAgent
) -> None:
    with_target.dictate(notify_test=TESTED | {"delivered": False, "partly": True, "answer": "It rejected b."})
    post_form(client, "/target/night/test")
    assert "not confirmed for every recipient. It rejected b." in client.get(PAGE).text
