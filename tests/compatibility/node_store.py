"""A node store with something in every table but those of an unfinished join.

``python -m tests.compatibility.node_store`` prints its dump. :mod:`.recorder` runs that in a release's tree.
"""

import sqlite3
import tempfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

from flask_hsmx_cluster import models
from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.linux.clock import Moment
from flask_hsmx_cluster.core.settings.keys import Key
from flask_hsmx_cluster.core.settings.revisions import RevisionState, draft_revision
from flask_hsmx_cluster.core.store import store as store_store
from flask_hsmx_cluster.core.store.store import NodeStore, PairingState, PeerInfo
from flask_hsmx_cluster.renewal.steps import GatewayStateBeforeRenewal, Renewal
from flask_hsmx_cluster.renewal.store import RenewalStore

from .surface import KEY, OWN, PEER, WHEN, make_example_settings

#: The boot id of the machine on which the store was written.
BOOT = mock.patch.object(store_store, "machine_boot_id", lambda: "3f0c9f9e-0000-4000-8000-000000000000")
MACHINE = "d" * 32
MACS = {"lan0": "02:00:00:00:00:01", "sync0": "02:00:00:00:01:01"}


def fill_store(store: NodeStore) -> None:
    with mock.patch.object(store_store, "uuid4", lambda: mock.Mock(hex=OWN)):
        store.identify(MACHINE, MACS)
    authors = (OWN, PEER, OWN)
    first, second, third = (
        draft_revision(None, settings, author, "gateway", WHEN, KEY)
        for settings, author in zip(make_example_settings().values(), authors, strict=False)
    )
    store.save_revision_state(RevisionState(first), [Key(6, b"6" * 32)])
    store.save_revision_state(RevisionState(third, (first.digest,), second, first, second.digest), [KEY])
    store.set_peer(PeerInfo(PEER, "gateway-b", "5.2.03", "0.1.0", 5, 80))
    store.remember_peer_macs({"lan0": "02:00:00:00:00:02"})
    store.set_pairing(PairingState(b"h" * 32, 1234.5, PEER))
    store.add_ports_with_guests(frozenset({"lan0"}))
    store.terms.reserve(12)
    store.save_data_freshness(DataFreshness(True, True, WHEN, WHEN))
    store.set_maintenance_until(Moment("boot", 99.5, WHEN))
    before = GatewayStateBeforeRenewal(
        OWN, "gateway-a", "boot", "f" * 64, ("a.example", "b.example"), 1900000000, "5.2.03", "0.1.0"
    )
    RenewalStore(store.file).save(
        Renewal(3, "extension", WHEN, "gateway-a", (before, replace(before, node_id=PEER)), WHEN)
    )
    with mock.patch.object(store_store, "wall_time", lambda: WHEN):
        store.record("became_active", "info", "Became active – at last", ["silent", "for 3 s"])


def read_contents(store: NodeStore) -> dict[str, Any]:
    """Return everything that a gateway reads from its node store."""
    return {
        "node id": store.node_id,
        "keys": store.keys(),
        "retired keys": store.retired_keys(),
        "heads": store.revision_state(),
        "peer": store.peer(),
        "macs": store.peer_macs(),
        "pairing": store.pairing(),
        "term": store.terms.highest_reserved(),
        "standing": store.data_freshness(),
        "maintenance": store.maintenance_until(),
        "guide": RenewalStore(store.file).load(),
        "events": store.events(),
        "same machine": store.identify(MACHINE, MACS),
    }


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, BOOT:
        path = Path(directory, "node.sqlite")
        store = NodeStore(path, "gateway-a")
        fill_store(store)
        store.close()
        print(f"PRAGMA user_version = {models.SCHEMA_VERSION};")
        with closing(sqlite3.connect(path)) as connection:
            print(*connection.iterdump(), sep="\n")


if __name__ == "__main__":
    main()
