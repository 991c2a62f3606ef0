"""Longer timeouts for a pair, so that a test of what happens in time does not depend on the machine's speed."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

from sample_app.lab import Gateway, Lab
from sample_app.lab.privileges import REPOSITORY
from tests.support.waiting import within

_SITECUSTOMIZE = """
import sys

if "flask_hsmx_cluster.agent" in sys.orig_argv:
    from flask_hsmx_cluster.core.decision import takeover

    takeover.SERVICES_TIMEOUT_S *= 10
elif "flask_hsmx_cluster.services" in sys.orig_argv:
    from flask_hsmx_cluster.services import orchestrator

    orchestrator.BEFORE_STAGE_TIMEOUT_S *= 10
    orchestrator.BEFORE_STEP_TIMEOUT_S *= 10
"""


def wait_longer_for_services(lab: Lab) -> None:
    """Let agents that start from now on wait ten times as long for services and hooks, or for half a lease."""
    module = lab.directory / "sitecustomize.py"
    module.write_text(_SITECUSTOMIZE)
    module.chmod(0o644)
    for gateway in lab.gateways:
        gateway.environment["PYTHONPATH"] = f"{REPOSITORY}{os.pathsep}{lab.directory}"


@contextmanager
def a_lease_of(lab: Lab, lease_s: int) -> Iterator[None]:
    """Let addresses be leased for longer than a busy machine takes to start an agent."""

    def change(seconds: int) -> None:
        current = lab.a.call("settings")
        settings = {**current["settings"], "advanced": {**current["settings"]["advanced"], "lease_s": seconds}}
        lab.a.call("propose", settings=settings, base_revision=current["revision"])
        assert within(20, lambda: {lease(gateway) for gateway in lab.gateways} == {seconds})

    def lease(gateway: Gateway) -> int:
        return int(gateway.call("settings")["settings"]["advanced"]["lease_s"])

    before = lease(lab.a)
    change(lease_s)
    time.sleep(1)  # each address is renewed with it
    try:
        yield
    finally:
        change(before)
