"""A fail-over on a running pair reaches a monitor in the guests' network: once, signed, and from the survivor."""

from __future__ import annotations

import contextlib
from collections import Counter

from flask_hsmx_cluster.core.settings.notify import Target
from sample_app.lab import Gateway, Lab, form, wait_for_roles
from tests.support.waiting import wait_until

from .stand_ins import KEY, Monitor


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
        current = active.call("settings")
        target = Target("noc", "webhook", "http://10.0.0.50:8080/alarms", password=KEY)
        wanted = {**current["settings"], "notify": [target.as_dict()]}
        active.call("propose", settings=wanted, base_revision=current["revision"])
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
