"""Adds the handlers of the quarantine and the archives to the replicator."""

from ..replication.databases import Databases
from .reapply_runner import ReapplyRunner
from .view import QuarantineView


def create_handlers(databases: Databases) -> list[object]:
    return [
        QuarantineView(databases.connection, lambda: databases.setup),
        ReapplyRunner(databases.open, lambda: databases.setup, lambda: databases.open_peer("hsmx_cluster quarantine")),
    ]
