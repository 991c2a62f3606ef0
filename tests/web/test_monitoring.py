"""``/metrics``, ``/health`` and ``/role``: what monitors read, and who may."""

import re
import time
from pathlib import Path
from typing import Any

import pytest
from flask.testing import FlaskClient

from flask_hsmx_cluster.errors import AgentUnavailable, ConfigError
from flask_hsmx_cluster.web import monitoring

from .conftest import PREFIX
from .real_agent import OWN_ID, RealAgent
from .renewing import DictatedRenewal
from .replies import data_status

TOKEN = "a-token-of-a-monitor"
LINE = re.compile(r'hsmx_cluster_[a-z_]+(\{([a-z]+="([^"\\\n]|\\.)*",?)+\})? -?[0-9.e+-]+')


def test_metrics_are_in_the_format_of_prometheus(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("status", data=data_status())
    paired.amend(
        "status", alarms=[{"key": 'odd"\n\\', "severity": "critical", "text": "x", "remedy": "", "since_s": 1.0}]
    )
    paired.amend(
        "status",
        notify=[
            {
                "name": "night",
                "waiting": 2,
                "failures": 1,
                "error": "",
                "delivered_s": None,
                "next_s": 1.0,
                "speaks": True,
            }
        ],
    )
    ends = DictatedRenewal(paired).reports[OWN_ID].certificate.not_after
    paired.amend("status", cluster={"takeovers": 3}, readiness={"ready": False})
    paired.amend("status", paths=lambda status: [path | {"rtt_ms": 0.31} for path in status["paths"]])
    paired.amend("status", jobs=lambda status: [job | {"last_run_s": 0.1} for job in status["jobs"]])
    answer = client.get(f"{PREFIX}/metrics")
    assert answer.status_code == 200
    assert answer.content_type.startswith("text/plain; version=0.0.4")
    lines = answer.text.splitlines()
    assert all(LINE.fullmatch(line) for line in lines if not line.startswith("# ")), answer.text
    types = [line.split()[2] for line in lines if line.startswith("# TYPE")]
    assert len(types) == len(set(types))
    for line in (
        'hsmx_cluster_role{role="active"} 1',
        'hsmx_cluster_role{role="passive"} 0',
        "hsmx_cluster_takeovers_total 3",
        'hsmx_cluster_path_up{path="sync"} 1',
        'hsmx_cluster_path_rtt_seconds{path="sync"} 0.00031',
        'hsmx_cluster_alarms{severity="critical"} 1',
        'hsmx_cluster_notifications_waiting{target="night"} 2',
        f'hsmx_cluster_certificate_expires_timestamp_seconds{{gateway="gateway-a"}} {ends}',
        'hsmx_cluster_job_last_run_seconds{job="heartbeat"} 0.1',
        "hsmx_cluster_ready 0",
        'hsmx_cluster_alarm{key="odd\\"\\n\\\\",severity="critical"} 1',
    ):
        assert line in lines, line


def test_metrics_keep_their_precision_and_have_no_duplicate_series(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("status", data={**data_status(), "degraded_since_s": 31536000.7})
    paired.amend(
        "status",
        alarms=[{"key": "k", "severity": "warning", "text": text, "remedy": "", "since_s": 1.0} for text in "ab"],
    )
    lines = client.get(f"{PREFIX}/metrics").text.splitlines()
    assert "hsmx_cluster_data_degraded_seconds 31536000.7" in lines
    assert len(lines) == len(set(lines))


def test_monitoring_accepts_only_the_configured_token(make_app: Any, paired: RealAgent) -> None:
    app = make_app(permission=lambda action: False, HSMX_CLUSTER_METRICS_TOKEN=TOKEN)
    client = app.test_client()
    for path in ("metrics", "health", "role"):
        assert client.get(f"{PREFIX}/{path}", headers={"Authorization": f"Bearer {TOKEN}"}).status_code == 200
        for wrong in ("", f"Basic {TOKEN}", "Bearer", "Bearer ", f"Bearer {TOKEN}x", "Bearer ä"):
            assert client.get(f"{PREFIX}/{path}", headers={"Authorization": wrong}).status_code == 403, (path, wrong)
    assert client.get(f"{PREFIX}/api/status", headers={"Authorization": f"Bearer {TOKEN}"}).status_code == 403


def test_monitoring_refuses_every_token_if_none_is_configured(make_app: Any, paired: RealAgent) -> None:
    client = make_app(permission=lambda action: False).test_client()
    assert client.get(f"{PREFIX}/metrics", headers={"Authorization": "Bearer "}).status_code == 403


def test_health_and_role_endpoints_can_be_configured_as_public(make_app: Any, paired: RealAgent) -> None:
    client = make_app(permission=lambda action: False, HSMX_CLUSTER_PUBLIC_HEALTH="true").test_client()
    assert client.get(f"{PREFIX}/health").text == "healthy\n"
    assert client.get(f"{PREFIX}/role").text == "active\n"
    assert client.get(f"{PREFIX}/metrics").status_code == 403


def test_role_endpoint_returns_503_unless_the_gateway_is_active(client: FlaskClient, passive: RealAgent) -> None:
    answer = client.get(f"{PREFIX}/role", headers={"Accept": "application/json"})
    assert (answer.status_code, answer.json) == (503, {"role": "passive"})
    assert client.get(f"{PREFIX}/health").status_code == 200


def test_monitoring_endpoints_fail_without_the_agent(make_app: Any, tmp_path: Path) -> None:
    client = make_app(HSMX_CLUSTER_STATE_DIR=str(tmp_path / "nowhere")).test_client()
    assert [client.get(f"{PREFIX}/{path}").status_code for path in ("health", "role", "metrics")] == [503, 503, 503]
    assert client.get(f"{PREFIX}/role").text == "unknown\n"


def test_public_endpoints_cache_the_status(make_app: Any, paired: RealAgent) -> None:
    client = make_app(permission=lambda action: False, HSMX_CLUSTER_PUBLIC_HEALTH=True).test_client()
    began = time.monotonic()
    for _ in range(50):
        assert client.get(f"{PREFIX}/role").status_code == 200 == client.get(f"{PREFIX}/health").status_code
    assert len(paired.calls) <= 1 + (time.monotonic() - began) / monitoring.MAX_STATUS_AGE_S


def test_health_endpoint_names_the_fault(client: FlaskClient, paired: RealAgent) -> None:
    paired.amend("status", node={"health": [{"key": "disk_0", "text": "the disk is nearly full", "moves": True}]})
    answer = client.get(f"{PREFIX}/health")
    assert (answer.status_code, answer.text) == (503, "unhealthy: the disk is nearly full\n")


def test_request_refused_by_the_agent_does_not_cause_http_500_on_monitoring_endpoints(
    client: FlaskClient, paired: RealAgent
) -> None:
    paired.dictate(status=AgentUnavailable("It does not answer."))
    assert client.get(f"{PREFIX}/metrics").status_code == 503


@pytest.mark.parametrize("token", ["short", "with spaces in between it", 7, "ä" * 20])
def test_invalid_token_configuration_is_refused(make_app: Any, token: object) -> None:
    with pytest.raises(ConfigError, match="HSMX_CLUSTER_METRICS_TOKEN"):
        make_app(HSMX_CLUSTER_METRICS_TOKEN=token)
