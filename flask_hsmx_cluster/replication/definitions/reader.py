"""Keeps this database's definitions in the replicator, and reads them again when the catalog has changed."""

from __future__ import annotations

import logging
import threading
from typing import Final

from ...core.i18n.sentence import Sentence
from ...core.rpc.dispatch import handles
from ...errors import ClusterError
from ..databases import Databases
from ..postgres.connections import Connection, connect, nonblocking_transaction
from ..postgres.failures import translate_errors
from ..storage import migration_state
from . import catalog, worker_api
from .comparison import Definitions
from .worker_api import Page, Summary, SummaryReply

log = logging.getLogger(__name__)
#: A request waits this many seconds for the catalog. Other requests queue behind it.
PATIENCE_S: Final = 0.3


class DefinitionReader:
    """Reads on a thread, because thousands of tables take seconds, and a migration may lock them."""

    def __init__(self, databases: Databases) -> None:
        self._databases = databases
        self._thread = threading.Thread()
        self._definitions = Definitions(())
        self._version: object = None

    @handles(worker_api.Summarize)
    def summarize(self, request: worker_api.Summarize) -> SummaryReply:
        if request.dsn:
            with connect(request.dsn) as connection:
                self._version = None
                self._definitions = Definitions(catalog.read_definitions(connection, is_member=False))
                return {"summary": self._sum_up(connection, "", is_migrating=False)}
        if self._thread.is_alive():
            return {"summary": None}
        connection = self._databases.connection()
        version = catalog.read_version(connection)
        if version != self._version:
            self._thread = threading.Thread(target=self._read, args=(version,), name="definitions", daemon=True)
            self._thread.start()
            self._thread.join(PATIENCE_S)
        if version != self._version:
            return {"summary": None}
        with nonblocking_transaction(connection, lock_timeout_ms=50):
            state = migration_state.read_state(connection)
        return {"summary": self._sum_up(connection, state.revision, state.running or state.migrated)}

    def _read(self, version: object) -> None:
        try:
            with (
                translate_errors(Sentence("The shared tables cannot be inspected")),
                self._databases.open("hsmx_cluster definitions") as connection,
            ):
                self._definitions = Definitions(catalog.read_definitions(connection))
        except ClusterError as error:
            log.debug("The definitions are not read: %s", error.message)
        else:
            self._version = version

    def _sum_up(self, connection: Connection, revision: str, is_migrating: bool) -> Summary:
        return Summary(
            major_version=connection.info.server_version // 10000,
            revision=revision,
            is_migrating=is_migrating,
            digests=self._definitions.digests,
            portable=self._definitions.portable,
        )

    @handles(worker_api.ListDefinitions)
    def list_definitions(self, request: worker_api.ListDefinitions) -> Page:
        return self._definitions.get_page(request.buckets)
