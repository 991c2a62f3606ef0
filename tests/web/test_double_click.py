"""A form that arrives twice changes things once. The browser shows the second answer, so that must be true."""

from typing import Any

import pytest
from flask import Flask

from .conftest import PREFIX
from .examples import GOOD, JOIN
from .pages import find_texts
from .real_agent import RealAgent

WEBHOOK = {"name": "desk", "address": "https://desk.example/", "password": "first", "repeat_min": 5, "remind_h": 1}


def click_twice(app: Flask, path: str, form: dict[str, Any]) -> str:
    """Return the messages of the second answer. The first one is dropped, with its cookie."""
    assert app.test_client().post(PREFIX + path, data=form).status_code == 303
    second = app.test_client().post(PREFIX + path, data=form, follow_redirects=True)
    assert second.status_code == 200
    return " ".join(find_texts(r"data-flash>(.*?)</p>", second.text))


def test_a_member_has_not_joined_a_peer_that_does_not_answer(client: Any, paired: RealAgent) -> None:
    paired.pair.b.power_off()
    assert "in a cluster already" in client.post(PREFIX + "/join", data=JOIN).text


@pytest.mark.slow
def test_join_and_leave(app: Flask, client: Any, invited: RealAgent) -> None:
    form = JOIN | {"backup-port": "back0", "backup-address": "172.31.0.1/30"}
    form["code"] = invited.pair.b.call("pairing_code")["code"]
    assert "has joined the cluster of gateway-b" in click_twice(app, "/join", form)
    assert "in a cluster already" in client.post(PREFIX + "/join", data=form | {"address": "192.168.254.9"}).text
    assert "is not in a cluster" in click_twice(app, "/leave", {})


@pytest.mark.slow
def test_saved_settings_stay_on_trial_and_are_undone_once(app: Flask, editable: RealAgent) -> None:
    first = editable.revision
    form = GOOD | {"base_revision": first, "vip0-address": "10.0.0.101/24", "action": "apply"}
    assert f"Saved as revision {first + 1}" in click_twice(app, "/", form)
    assert editable.status()["cluster"]["unconfirmed"]
    assert f"back, as revision {first + 2}" in click_twice(app, "/revisions/revert", {"revision": first + 1})
    assert f"Saved as revision {first + 3}" in click_twice(app, f"/revisions/{first + 1}", {"base_revision": first + 2})


@pytest.mark.slow
def test_a_save_that_overlaps_with_its_twin_succeeds(client: Any, editable: RealAgent) -> None:
    def save_after_twin(**arguments: Any) -> Any:
        editable.call("propose", **arguments)
        return editable.call("propose", **arguments)

    editable.dictate(propose=save_after_twin)
    answer = client.post(PREFIX + "/", data=GOOD | {"base_revision": editable.revision, "boot_hold_s": "9"})
    assert answer.status_code == 303


@pytest.mark.slow
def test_an_entry_is_added_changed_and_removed_once(app: Flask, editable: RealAgent) -> None:
    for path, prefix, form in (
        ("add/alias", "alias-", {"alias-address": "10.0.0.7", "alias-port": "lan0"}),
        ("alias/10.0.0.7", "alias-", {"alias-address": "10.0.0.8", "alias-port": "lan0"}),
        ("remove", "", {"names": "10.0.0.8"}),
    ):
        base = editable.revision
        said = click_twice(app, f"/networks/{path}", {**form, f"{prefix}base_revision": base})
        assert f"Saved as revision {base + 1}" in said


@pytest.mark.slow
@pytest.mark.parametrize(("password", "code"), [("first", 303), ("second", 409)])
def test_another_password_is_no_repetition(client: Any, editable: RealAgent, password: str, code: int) -> None:
    form = WEBHOOK | {"base_revision": editable.revision}
    assert client.post(PREFIX + "/notifications/webhook", data=form).status_code == 303
    assert client.post(PREFIX + "/notifications/webhook", data=form | {"password": password}).status_code == code


@pytest.mark.slow
def test_take_over_and_replace_answer_from_the_state_that_they_find(client: Any, peer_off: RealAgent) -> None:
    answer = client.post(PREFIX + "/take-over", data={"by": "Ada", "sure": "y"}, follow_redirects=True)
    assert "This gateway is active, and no longer waits" in answer.text
    for _click in range(2):
        assert "hsmx-code" in client.post(PREFIX + "/replace", data={"sure": "y"}).text
