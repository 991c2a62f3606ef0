"""The arbiter's configuration: what reaches the agent, and what is refused."""

import pytest

from flask_hsmx_cluster.arbiter.config import ArbiterConfig, parse_endpoint
from flask_hsmx_cluster.config import Config
from flask_hsmx_cluster.core.agent_config import AgentConfig
from flask_hsmx_cluster.errors import ConfigError

GOOD = {
    "HSMX_CLUSTER_FIRMWARE_VERSION": "1",
    "HSMX_CLUSTER_ARBITER": "https://192.0.2.7:2379, https://[2001:db8::7]:2379",
    "HSMX_CLUSTER_ARBITER_CA": "/etc/ca.pem",
    "HSMX_CLUSTER_ARBITER_CERTIFICATE": "/etc/gateway.pem",
    "HSMX_CLUSTER_ARBITER_KEY": "/etc/gateway.key",
}


def test_arbiter_settings_of_the_app_are_passed_to_the_agents_configuration() -> None:
    result = Config.load({**GOOD, "HSMX_CLUSTER_ARBITER_REQUIRED": "true"}).arbiter
    assert result is not None
    assert result.endpoints == ("https://192.0.2.7:2379", "https://[2001:db8::7]:2379")
    assert result.required
    messages = AgentConfig("/s", "/s/a", "1", arbiter=result.to_json())
    assert ArbiterConfig.from_json(AgentConfig.from_json(messages.to_json()).arbiter) == result
    assert Config.load({"HSMX_CLUSTER_FIRMWARE_VERSION": "1"}).arbiter is None


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("HSMX_CLUSTER_ARBITER", "http://192.0.2.7:2379"),
        ("HSMX_CLUSTER_ARBITER", "https://etcd.example.com:2379"),
        ("HSMX_CLUSTER_ARBITER", "https://192.0.2.7"),
        ("HSMX_CLUSTER_ARBITER", "https://192.0.2.7:70000"),
        ("HSMX_CLUSTER_ARBITER", "https://user@192.0.2.7:2379"),
        ("HSMX_CLUSTER_ARBITER", "https://192.0.2.7:2379/v3"),
        ("HSMX_CLUSTER_ARBITER", "https://[fe80::1%25eth0]:2379"),
        ("HSMX_CLUSTER_ARBITER", [7]),
        ("HSMX_CLUSTER_ARBITER", 7),
        ("HSMX_CLUSTER_ARBITER", ["https://192.0.2.7:2379"] * 10),
        ("HSMX_CLUSTER_ARBITER_CA", ""),
        ("HSMX_CLUSTER_ARBITER_CA", "ca.pem"),
        ("HSMX_CLUSTER_ARBITER_CERTIFICATE", None),
        ("HSMX_CLUSTER_ARBITER_KEY", 7),
        ("HSMX_CLUSTER_ARBITER_REQUIRED", "perhaps"),
    ],
)
def test_invalid_arbiter_config_is_refused_with_the_key_name(key: str, value: object) -> None:
    with pytest.raises(ConfigError) as refused:
        Config.load({**GOOD, key: value})
    assert refused.value.message.startswith(f"{key} ")


@pytest.mark.parametrize("name", ["CA", "CERTIFICATE", "KEY", "REQUIRED"])
def test_arbiter_setting_that_would_have_no_effect_is_refused(name: str) -> None:
    key = f"HSMX_CLUSTER_ARBITER_{name}"
    with pytest.raises(ConfigError, match=key):
        Config.load({"HSMX_CLUSTER_FIRMWARE_VERSION": "1", key: "true" if key.endswith("REQUIRED") else "/etc/x.pem"})


def test_malformed_arbiter_config_is_refused() -> None:
    for text in ("[", "[]", "{}", '{"endpoints": ["http://192.0.2.7:1"], "ca": "", "certificate": "", "key": ""}'):
        with pytest.raises(ConfigError):
            ArbiterConfig.from_json(text)
    assert parse_endpoint("https://[2001:db8::7]:2379") == ("2001:db8::7", 2379)
