"""The sample firmware's certificates page: what is installed is checked, private, and in force after a reboot."""

import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from flask.testing import FlaskClient

from sample_app import https
from sample_app.firmware import create_app
from sample_app.firmware.models import db

from ..etcd import Authority
from .calls import log_in
from .conftest import REDIRECT

PAGE = "/system/certificates"


@pytest.fixture
def client(tmp_path: Path) -> Iterator[FlaskClient]:
    app = create_app(
        {
            "TESTING": True,
            "WTF_CSRF_ENABLED": False,
            "FIRMWARE_STATE_DIR": tmp_path,
            "FIRMWARE_NAME": "Gateway A",
            "SQLALCHEMY_DATABASE_URI": f"sqlite:///{tmp_path / 'firmware.sqlite'}",
            "FIRMWARE_HTTPS_PORT": 443,
        }
    )
    yield log_in(app, "admin")
    with app.app_context():
        db.engine.dispose()


def test_a_new_certificate_takes_effect_only_after_a_reboot(client: FlaskClient, tmp_path: Path) -> None:
    assert "HTTPS does not run" in client.get(PAGE).text
    answer = client.post(f"{PAGE}/make", data={"name": "wifi.example", "days": 30}, follow_redirects=True)
    made = https.read_certificate_info(tmp_path, https.INSTALLED)
    assert made is not None
    assert made.names == ("wifi.example",)
    assert made.days_left in (29, 30)
    assert "Reboot this gateway." in answer.text
    assert made.fingerprint in answer.text
    assert stat.S_IMODE((tmp_path / https.INSTALLED).stat().st_mode) == 0o600
    (tmp_path / https.IN_FORCE).write_bytes((tmp_path / https.INSTALLED).read_bytes())  # as at the next start
    assert "Reboot this gateway." not in client.get(PAGE).text


def test_a_certificate_is_installed_only_with_its_matching_key(client: FlaskClient, tmp_path: Path) -> None:
    first_pem = https.make(["one.example"], 30).decode()
    other = https.make(["other.example"], 30).decode()
    end = "-----END CERTIFICATE-----\n"
    assert client.post(f"{PAGE}/upload", data={"pem": first_pem}).status_code == REDIRECT
    before = (tmp_path / https.INSTALLED).read_bytes()
    for pem, expected in (
        ("nonsense", "There is no certificate in it"),
        (first_pem.partition(end)[0] + end, "The key is missing"),
        (first_pem.partition(end)[0] + end + other.partition(end)[2], "belongs to another certificate"),
    ):
        answer = client.post(f"{PAGE}/upload", data={"pem": pem})
        assert answer.status_code == 422
        assert expected in answer.text
    assert (tmp_path / https.INSTALLED).read_bytes() == before
    assert not [path for path in tmp_path.glob("https.*") if path.name != https.INSTALLED], "nothing is left behind"


def test_a_certificate_without_alternative_names_is_installed(client: FlaskClient, tmp_path: Path) -> None:
    pem = "".join(path.read_text() for path in Authority(tmp_path).certify("old.example"))
    assert client.post(f"{PAGE}/upload", data={"pem": pem}).status_code == REDIRECT
    installed = https.read_certificate_info(tmp_path, https.INSTALLED)
    assert installed is not None
    assert (installed.subject, installed.names) == ("CN=old.example", ())


@pytest.mark.slow
@pytest.mark.parametrize("data", [{"name": "a b", "days": 30}, {"name": "", "days": 30}, {"name": "a.b", "days": 0}])
def test_invalid_certificate_input_is_refused(client: FlaskClient, data: dict[str, Any]) -> None:
    assert client.post(f"{PAGE}/make", data=data).status_code == 422
