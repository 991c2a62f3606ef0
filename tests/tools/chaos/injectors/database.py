"""Faults of a gateway's PostgreSQL and of its disk."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path

from sample_app.lab import Gateway, LabError
from tests.bench.data_lab import server_of

from ..site import Site
from .base import FaultAction, Injectors, require_power, start_again

#: A server that stood still for a copy is followed again within this time, s.
IN_ORDER_WITHIN_S = 20.0


def _kill_postmaster(site: Site, gateway: Gateway, _: float) -> None:
    require_power(site, gateway)
    site.lab.faults.kill_postmaster(gateway)


def _kill_backend(site: Site, gateway: Gateway, amount: float) -> None:
    pids = site.pids(gateway, "postgres: hsmx ", "postgres: hsmx_cluster", "walsender", "logical replication")
    if not pids:
        raise LabError(f"PostgreSQL of {gateway.node_name} has no backend")
    site.signal([pids[int(amount * (len(pids) - 1))]], signal.SIGKILL)


def _stop(mode: str) -> FaultAction:
    def stop(site: Site, gateway: Gateway, _: float) -> None:
        require_power(site, gateway)
        server_of(gateway).stop(mode, timeout_s=15)

    return stop


def _freeze(site: Site, gateway: Gateway, _: float) -> None:
    require_power(site, gateway)
    server_of(gateway).freeze()


def _thaw(site: Site, gateway: Gateway, _: float) -> None:
    if server_of(gateway).running() and gateway not in site.paused:
        server_of(gateway).thaw()


def _take_snapshot(site: Site, gateway: Gateway, _: float) -> None:
    """Take a snapshot of its disk."""
    require_power(site, gateway)
    server = server_of(gateway)
    server.freeze()
    try:
        subprocess.run(["cp", "-a", f"{server.data}/.", _snapshot_path(gateway)], check=True, timeout=30)
    finally:
        server.thaw()
    # What one gateway alone confirms meanwhile is on this disk only, and would rightly be gone with it.
    site.wait_until_in_order(IN_ORDER_WITHIN_S)


def _restore_snapshot(site: Site, gateway: Gateway, _: float) -> None:
    """Put the snapshot in place of what was written since."""
    saved = _snapshot_path(gateway)
    if saved.exists() and gateway not in site.off:
        server = server_of(gateway)
        server.kill()
        subprocess.run(["find", server.data, "-mindepth", "1", "-delete"], check=True, timeout=30)
        subprocess.run(["cp", "-a", f"{saved}/.", server.data], check=True, timeout=30)
        subprocess.run(["rm", "-r", saved], check=True, timeout=30)
        server.reap()  # what the snapshot says of its processes is no longer so
        server.start()


def _snapshot_path(gateway: Gateway) -> Path:
    return gateway.directory / "saved"


def _fill_disk(site: Site, gateway: Gateway, _: float) -> None:
    if not site.disks:
        raise LabError("no disk of its own")
    site.lab.faults.fill_disk(gateway)


def _free_disk(site: Site, gateway: Gateway, _: float) -> None:
    (server_of(gateway).data / "filler").unlink(missing_ok=True)
    site.start_again(gateway, "database")


INJECTORS: Injectors = {
    "kill_postmaster": (_kill_postmaster, start_again("database")),
    "kill_backend": (_kill_backend, start_again("database")),
    "stop_database": (_stop("fast"), start_again("database")),
    "immediate_stop": (_stop("immediate"), start_again("database")),
    "freeze_database": (_freeze, _thaw),
    "restore_database": (_take_snapshot, _restore_snapshot),
    "disk_full": (_fill_disk, _free_disk),
}
