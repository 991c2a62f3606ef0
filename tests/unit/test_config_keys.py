"""Configuration keys as installers type them."""

import json
from typing import Any

import pytest

from flask_hsmx_cluster.config import Config
from flask_hsmx_cluster.errors import ConfigError

PEM_FILES = {f"HSMX_CLUSTER_ARBITER_{name}": f"/etc/arbiter/{name}.pem" for name in ("CA", "CERTIFICATE", "KEY")}
LISTS: dict[str, list[Any]] = {
    "HSMX_CLUSTER_ALLOWED_UIDS": [33, "34"],
    "HSMX_CLUSTER_ARBITER": ["https://192.0.2.7:2379", "https://[2001:db8::7]:2379"],
    "HSMX_CLUSTER_SERVICES": [{"name": "DHCP", "unit": "dhcp.service"}],
    "HSMX_CLUSTER_FILES": [{"name": "portal", "path": "/srv/portal"}],
    "HSMX_CLUSTER_HOOKS": [],
    "HSMX_CLUSTER_GUEST_CHECKS": [],
}


def load(**keys: Any) -> Config:
    return Config.load({"HSMX_CLUSTER_FIRMWARE_VERSION": "1.0", **keys})


def test_every_list_setting_accepts_json() -> None:
    texts = {key: f" {json.dumps(value, indent=1)}" for key, value in LISTS.items()}
    assert load(**texts, **PEM_FILES) == load(**LISTS, **PEM_FILES)
    assert load(**dict.fromkeys(LISTS, "[]")) == load()


@pytest.mark.parametrize("key", LISTS)
@pytest.mark.parametrize("text", ["[33", "['a']", "[[1]]", "[null]", "[" * 10_000], ids=lambda text: text[:8])
def test_malformed_list_error_names_the_config_key(key: str, text: str) -> None:
    with pytest.raises(ConfigError, match=key):
        load(**{key: text})


@pytest.mark.parametrize(
    ("key", "hint"),
    [
        ("HSMX_CLUSTER_FIREWAL", "HSMX_CLUSTER_FIREWALL?"),
        ("HSMX_CLUSTER_ARBITER_REQUIRE", "HSMX_CLUSTER_ARBITER_REQUIRED?"),
        ("HSMX_CLUSTER_FILE", "HSMX_CLUSTER_FILES?"),
        ("HSMX_CLUSTER_firewall", "HSMX_CLUSTER_FIREWALL?"),
        ("HSMX_CLUSTR_FIREWALL", "HSMX_CLUSTER_FIREWALL?"),
        ("HMSX_CLUSTER_FIREWALL", "HSMX_CLUSTER_FIREWALL?"),
        ("HSMXCLUSTER_FIREWALL", "HSMX_CLUSTER_FIREWALL?"),
        ("HSMX_CLUSTER_QQQ", "remove it."),
    ],
)
def test_misspelt_config_key_is_logged(caplog: pytest.LogCaptureFixture, key: str, hint: str) -> None:
    assert load(**{key: "s3cret"}) == load()
    (message,) = caplog.messages
    assert message.startswith(key)
    assert message.endswith(hint)
    assert "s3cret" not in message


def test_unrelated_keys_and_hook_variables_cause_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    load(HSMX_FIREWALL=1, REDIS_CLUSTER_NODES=1, CLUSTER_NAME=1, HSMX_CLUSTER_ROLE="active", HSMX_CLUSTER_HOOKS_FD="3")
    assert not caplog.messages
