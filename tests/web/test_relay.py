"""The two public endpoints: opaque bytes in, opaque bytes out, nothing else."""

import base64
import io
from typing import Any

import pytest

from flask_hsmx_cluster import ChecksFailed, Finding, NotAllowed, PairingFailed, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.core.node.api import APP_HEADER

from .calls import TYPE
from .conftest import PREFIX
from .real_agent import RealAgent

BOTH = pytest.mark.parametrize("verb", ["pair", "peer"])
MAX_BODY_BYTES = 640 * 1024


@BOTH
def test_peer_message_is_relayed_to_the_agent_unchanged(make_app: Any, obliging: RealAgent, verb: str) -> None:
    message = bytes(range(256)) * 4
    answer = (
        make_app(permission=lambda action: False)
        .test_client()
        .post(f"{PREFIX}/{verb}", data=message, content_type=TYPE)
    )
    assert (answer.status_code, answer.data, answer.mimetype) == (200, b"answer to " + message, TYPE)
    asker = {"address": "127.0.0.1"} if verb == "peer" else {}
    assert obliging.calls == [(verb, {"message": base64.b64encode(message).decode(), **asker})]


@BOTH
def test_peer_message_of_maximum_size_is_relayed(client: Any, obliging: RealAgent, verb: str) -> None:
    assert client.post(f"{PREFIX}/{verb}", data=b"x" * MAX_BODY_BYTES, content_type=TYPE).status_code == 200


@BOTH
@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"data": b"x" * (MAX_BODY_BYTES + 1), "content_type": TYPE}, 413),
        ({"data": b"x", "content_type": "application/json"}, 415),
        ({"data": {"message": "x"}}, 415),
        ({"data": b"", "content_type": TYPE}, 400),
    ],
)
def test_invalid_peer_requests_are_refused(
    client: Any, standalone: RealAgent, verb: str, options: Any, code: int
) -> None:
    answer = client.post(f"{PREFIX}/{verb}", **options)
    assert (answer.status_code, answer.data) == (code, b"")
    assert standalone.calls == []


@BOTH
def test_a_body_without_content_length_is_limited_in_size(client: Any, standalone: RealAgent, verb: str) -> None:
    answer = client.post(
        f"{PREFIX}/{verb}",
        input_stream=io.BytesIO(b"x" * (MAX_BODY_BYTES + 5)),
        content_type=TYPE,
        headers={"Transfer-Encoding": "chunked"},
        environ_overrides={"wsgi.input_terminated": True},
    )
    assert answer.status_code == 413
    assert standalone.calls == []


def fail(*_: object) -> None:
    raise RuntimeError("the app's own fault")


@pytest.mark.parametrize(
    ("habit", "code"),
    [
        pytest.param(lambda app: None, 200, id="plain"),
        pytest.param(lambda app: app.config.update(TRUSTED_HOSTS=["portal.example"]), 200, id="trusted hosts"),
        pytest.param(lambda app: app.before_request(lambda: ("Maintenance", 503)), 200, id="maintenance"),
        pytest.param(lambda app: app.before_request(fail), 200, id="early error"),
        pytest.param(lambda app: app.after_request(lambda _: app.response_class(status=503)), 503, id="late page"),
        pytest.param(lambda app: app.after_request(fail), 500, id="late error"),
    ],
)
def test_whatever_the_app_answers_to_a_probe_is_marked_as_its_own(own_app: Any, habit: Any, code: int) -> None:
    own_app.config["PROPAGATE_EXCEPTIONS"] = False
    habit(own_app)
    answer = own_app.test_client().head(f"{PREFIX}/peer")
    assert (answer.status_code, APP_HEADER in answer.headers) == (code, True)
    assert APP_HEADER not in own_app.test_client().head("/").headers


@BOTH
def test_peer_endpoint_does_not_allow_get(client: Any, standalone: RealAgent, verb: str) -> None:
    assert client.get(f"{PREFIX}/{verb}").status_code == 405


@BOTH
@pytest.mark.parametrize(
    ("error", "code"),
    [
        (PairingFailed("The code is wrong: 1234."), 403),
        (NotAllowed("no"), 403),
        (RequestRefused("not now"), 409),
        (PeerUnavailable("no"), 502),
        (ChecksFailed([Finding("x", "a secret finding", "Mend it.")]), 422),
    ],
)
def test_refused_peer_requests_get_an_empty_response_body(
    client: Any, standalone: RealAgent, verb: str, error: Any, code: int
) -> None:
    standalone.dictate(**{verb: error})
    answer = client.post(f"{PREFIX}/{verb}", data=b"x", content_type=TYPE)
    assert (answer.status_code, answer.data) == (code, b"")


@BOTH
def test_relaying_a_peer_message_fails_if_the_agent_is_not_running(client: Any, verb: str) -> None:
    answer = client.post(f"{PREFIX}/{verb}", data=b"x", content_type=TYPE)
    assert (answer.status_code, answer.data) == (503, b"")
