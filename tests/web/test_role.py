"""``cluster.role()`` and ``cluster.is_active()``: cheap, and never an exception."""

import asyncio
import socket
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster, RequestRefused
from flask_hsmx_cluster.core.web import expiring
from flask_hsmx_cluster.host import role_cache

from ..manual.pages import blocks, run_recipe
from .real_agent import RealAgent, borrow, form_pair


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr(expiring, "boot_time_s", lambda: clock.now)
    monkeypatch.setattr(role_cache, "TIMEOUT_S", 120.0)
    return clock


@pytest.fixture
def cluster(tmp_path: Path, clock: SimpleNamespace) -> HSMXCluster:
    cluster = HSMXCluster(allow_unprotected=True)
    add_app(cluster, tmp_path)
    return cluster


def add_app(cluster: HSMXCluster, state_dir: Path) -> Flask:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_STATE_DIR=str(state_dir), HSMX_CLUSTER_FIRMWARE_VERSION="5")
    cluster.init_app(app)
    return app


def test_the_role_is_cached_for_a_second(cluster: HSMXCluster, paired: RealAgent, clock: SimpleNamespace) -> None:
    assert all(cluster.is_active() for _ in range(500))
    assert len(paired.calls) == 1
    paired.amend("status", node={"role": "passive"})
    clock.now += role_cache.MAX_AGE_S
    assert (cluster.role(), cluster.is_active()) == ("passive", False)


def test_without_an_agent_or_an_app_the_role_is_unknown(cluster: HSMXCluster) -> None:
    assert (cluster.role(), cluster.is_active()) == ("unknown", False)
    assert HSMXCluster().role() == "unknown"


def test_role_is_standalone_only_if_the_gateway_is_not_in_a_cluster(
    cluster: HSMXCluster, standalone: RealAgent, clock: SimpleNamespace
) -> None:
    assert cluster.role() == "standalone"
    with borrow(form_pair) as member:  # its settings are not in force
        standalone.amend("status", cluster=member.status()["cluster"])
    clock.now += role_cache.MAX_AGE_S
    assert cluster.role() == "unknown"


def test_role_query_is_retried_if_the_agent_is_busy(cluster: HSMXCluster, paired: RealAgent) -> None:
    paired.dictate(status=mock.Mock(side_effect=[RequestRefused("Too many requests."), paired.status()]))
    assert cluster.role() == "active"


def test_a_hung_agent_is_retried_only_after_an_interval(socket_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(role_cache, "TIMEOUT_S", 0.01)
    monkeypatch.setattr(role_cache, "MAX_AGE_S", 0.0)
    monkeypatch.setattr(role_cache, "HUNG_RETRY_INTERVAL_S", 3600.0)
    with socket.socket(socket.AF_UNIX) as hung:
        hung.bind(str(socket_path))
        hung.listen()
        hung.setblocking(False)
        roles = role_cache.RoleCache(socket_path)
        assert [roles.get(), roles.get()] == ["unknown", "unknown"]
        hung.accept()[0].close()
        with pytest.raises(BlockingIOError):
            hung.accept()


def test_each_app_has_the_role_of_its_own_gateway(cluster: HSMXCluster, paired: RealAgent, tmp_path: Path) -> None:
    here = add_app(cluster, tmp_path)
    elsewhere = add_app(cluster, tmp_path / "other")
    with here.app_context():
        assert cluster.role() == "active"
    with elsewhere.app_context():
        assert cluster.role() == "unknown"
    assert cluster.role() == "unknown"


@pytest.mark.slow
@pytest.mark.parametrize(("gateway", "runs"), [("standalone", True), ("paired", True), ("passive", False)])
def test_example_job_from_the_manual_runs_only_on_a_gateway_that_serves_guests(
    cluster: HSMXCluster, request: pytest.FixtureRequest, tmp_path: Path, gateway: str, runs: bool
) -> None:
    request.getfixturevalue(gateway)
    (recipe,) = (block for block in blocks("python") if "@cluster.on_active_gateway" in block.text)
    app = add_app(cluster, tmp_path)
    job = mock.Mock()
    exec(recipe.text, {"app": app, "cluster": cluster, "delete_expired_vouchers": job})
    assert app.test_cli_runner().invoke(args=["expire-vouchers"]).exit_code == 0
    assert job.called is runs
    run_recipe("def is_serving", app=app, cluster=cluster)
    assert app.test_cli_runner().invoke(args=["is-serving"]).exit_code == (0 if runs else 1)

    @cluster.on_active_gateway
    async def double(number: int) -> int:
        return 2 * number

    assert asyncio.run(double(4)) == (8 if runs else None)


def test_a_job_that_is_skipped_for_want_of_an_agent_says_so(
    cluster: HSMXCluster, caplog: pytest.LogCaptureFixture
) -> None:
    assert cluster.on_active_gateway(len)("four") is None
    assert "len is skipped" in caplog.text


def test_the_active_term_shares_the_roles_request(
    cluster: HSMXCluster, paired: RealAgent, clock: SimpleNamespace
) -> None:
    assert (cluster.role(), cluster.active_term()) == ("active", paired.status()["node"]["term"])
    assert len(paired.list_arguments("status")) == 1
    paired.amend("status", node={"role": "passive"})
    clock.now += role_cache.MAX_AGE_S
    assert cluster.active_term() is None


def test_without_an_agent_or_an_app_there_is_no_active_term(cluster: HSMXCluster) -> None:
    assert (cluster.active_term(), HSMXCluster().active_term()) == (None, None)


def test_a_gateway_in_no_cluster_has_an_active_term(cluster: HSMXCluster, standalone: RealAgent) -> None:
    assert cluster.active_term() == 0


@pytest.mark.parametrize("waits", [False, True])
def test_there_is_no_active_term_while_writes_wait_even_if_the_databases_report_is_old(
    cluster: HSMXCluster, with_database: RealAgent, waits: bool
) -> None:
    with_database.amend("status", data={"writable": True, "stale": {"in_step_at": None, "waits": waits, "left_s": 9.0}})
    assert (cluster.role(), cluster.active_term() is None) == ("active", waits)
