"""A history file and a logbook of rehearsals with every kind of value. Version 0.2.0 is the first that has them.

``python -m tests.compatibility.records history`` prints the one, and ``rehearsals`` the other. :mod:`.recorder` runs
that in a release's tree.
"""

import json
import sqlite3
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.history.archive import Archive, RecordedCluster, Sample
from flask_hsmx_cluster.rehearsal.logbook import Logbook, LogbookContent
from flask_hsmx_cluster.rehearsal.sheet import ComparisonSummary, Failover, Outage, ServiceResult, Sheet
from flask_hsmx_cluster.rehearsal.window import Window

from .surface import OWN, PEER, WHEN

CLUSTER = "c1" * 16
#: The time of the first row in the history, s.
AT = 1_904_281_689.0
CAUSE = Sentence("%(name)s is gone.", name="Café")


def fill_history(archive: Archive) -> None:
    archive.store_current_cluster(RecordedCluster(CLUSTER, OWN, 3), drop=False)
    for node, role, peer_role in ((OWN, "active", "passive"), (PEER, "passive", "active")):
        event = {"id": 4, "at": WHEN, "kind": role, "severity": "warning", "text": CAUSE, "evidence": [CAUSE]}
        samples = (
            Sample(1, AT, role, peer_role, AT - 600, 1),
            Sample(2, AT + 60, role, peer_role, None, 0, 0.25, 1.5, 4096, 2**33),
        )
        archive.add(node, [(AT, event)], samples)


def read_history(archive: Archive) -> dict[str, Any]:
    """Return everything that a gateway reads from its stored history."""
    return {
        "cluster": archive.recorded_cluster(),
        "events": archive.bodies(archive.headers()),
        "samples": [sample for node in (OWN, PEER) for sample in archive.samples_after(node, 0, 10)],
        "edges": archive.edges(OWN),
        "graphs": archive.aggregate(AT, AT + 600, 300),
    }


def make_example_rehearsals() -> LogbookContent:
    outages = (Outage("10.0.0.5", "lan0", "ping", 18.4, 4.2), Outage("2001:db8::5", "lan0", ended=False))
    sheet = Sheet(
        id="0000beef",
        number=2,
        began_at=WHEN,
        conductor=OWN,
        first="gateway-a",
        second="gateway-b",
        by="anna",
        weekly=True,
        fail_back=True,
        shared=True,
        revision=12,
        result="failed",
        step="failback",
        failed_step="data",
        cause=CAUSE,
        remedy="Look.",
        moves=(Failover("gateway-b", 9.0, outages),),
        services=(ServiceResult("gateway-b", "guest_check", "Portal on lan0", "bad", CAUSE),),
        data=ComparisonSummary(False, 12, 48211, 3, ("public.voucher",)),
        active="gateway-a",
        ended_at=WHEN,
    )
    return LogbookContent(CLUSTER, Window("tuesday", "04:00", "UTC", True, "anna", WHEN), 5, (WHEN,), 1, (sheet,))


def print_history(path: Path) -> None:
    fill_history(Archive(path))
    with closing(sqlite3.connect(path)) as connection:
        print(f"PRAGMA user_version = {connection.execute('PRAGMA user_version').fetchone()[0]};")
        print(*connection.iterdump(), sep="\n")


def print_rehearsals(path: Path) -> None:
    Logbook(path, lambda: CLUSTER).add(make_example_rehearsals(), durable=True)
    print(json.dumps(json.loads(path.read_text()), indent=1))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        {"history": print_history, "rehearsals": print_rehearsals}[sys.argv[1]](Path(directory, "record"))
