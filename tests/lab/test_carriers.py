"""A port's carrier comes or goes while settings come into force, which takes its time; against the real kernel."""

import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from ipaddress import ip_interface
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.heartbeat.announcements import PortFrames
from flask_hsmx_cluster.core.heartbeat.loop import HeartbeatLoop
from flask_hsmx_cluster.core.heartbeat.startup import ActiveTermFile
from flask_hsmx_cluster.core.heartbeat.topology import Membership
from flask_hsmx_cluster.core.settings.keys import Key
from flask_hsmx_cluster.core.settings.model import VirtualIP
from flask_hsmx_cluster.core.store.background_writer import StoreWriter
from sample_app.lab import Lab

from .stand_ins import SETTINGS, A, SlowStore


def link(state: str) -> None:
    subprocess.run(["ip", "link", "set", "lan0", state], check=True)
    time.sleep(0.1)  # the monitor hears it


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab() as lab:
        yield lab


@pytest.mark.parametrize("state", ["up", "down"])
@pytest.mark.parametrize("change", ["first", "later"])
def test_a_carrier_change_while_settings_are_applied_is_noticed(
    lab: Lab, tmp_path: Path, change: str, state: str
) -> None:
    """The passive gateway believed in a port without carrier from its start on, and never took over."""
    with lab.a.namespace.entered():
        link("down" if state == "up" else "up")
        during: dict[str, Callable[[], None]] = {change: lambda: link(state)}
        writer = StoreWriter(SlowStore(lambda: during.pop("first", lambda: None)()))  # type: ignore[arg-type]
        loop = HeartbeatLoop(writer, ActiveTermFile(tmp_path), 5555)

        def build(membership: Membership, _found: object) -> dict[str, PortFrames]:
            if membership.revision == 2:
                during.pop("later", lambda: None)()
            return {"lan0": PortFrames()}

        loop._frame_cache.build = build  # type: ignore[assignment, method-assign]
        thread = threading.Thread(target=loop.run)
        thread.start()
        try:
            membership = Membership(A, SETTINGS, 1, (Key(1, b"k" * 32),))
            loop.apply(membership)
            if change == "later":
                other = (VirtualIP(ip_interface("10.0.0.101/24"), "lan0"),)
                loop.apply(replace(membership, settings=replace(SETTINGS, virtual_ips=other), revision=2))
            assert not during, "it has changed"
            assert loop.runtime is not None
            assert loop.call(lambda: loop.runtime.core.ports["lan0"].carrier) is (state == "up")  # type: ignore[union-attr]
        finally:
            loop.end()
            thread.join(5)
            loop.writer.close()
            link("up")
