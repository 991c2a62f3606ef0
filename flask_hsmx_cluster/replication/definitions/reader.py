"""Keeps this database's definitions in the replicator, and reads them again when the catalog has changed."""

import logging
import math
import threading
from dataclasses import dataclass
from typing import Final

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.rpc.dispatch import handles
from ...errors import ClusterError
from ..databases import Databases
from ..postgres.connections import Connection, connect, nonblocking_transaction
from ..postgres.failures import translate_errors
from ..storage import migration_state
from . import catalog, worker_api
from .listing import Definitions
from .time_zone import read_time_zone
from .worker_api import DetailsPage, Page, Summary, SummaryReply

log = logging.getLogger(__name__)
#: A request waits this many seconds for the catalog. Other requests queue behind it.
PATIENCE_S: Final = 0.3


@dataclass(frozen=True)
class _Reading:
    """:param version: the catalog's, just before the reading began."""

    definitions: Definitions
    version: object = None
    began_at: float = -math.inf


class DefinitionReader:
    """Reads on a thread, because thousands of tables take seconds, and a migration may lock them."""

    def __init__(self, databases: Databases) -> None:
        self._databases = databases
        self._thread = threading.Thread()
        self._last = _Reading(Definitions(()))

    @handles(worker_api.Summarize)
    def summarize(self, request: worker_api.Summarize) -> SummaryReply:
        if request.dsn:
            with connect(request.dsn) as connection:
                self._last = _Reading(Definitions(catalog.read_definitions(connection, is_member=False)))
                return {"summary": self._sum_up(connection, "", is_migrating=False)}
        asked_at = boot_time_s() - request.waited_s
        connection = self._databases.connection()
        # A busy catalog changes during each reading. So one that began after the first request counts all the same.
        if self._last.began_at < asked_at and not self._refresh(connection):
            return {"summary": None}
        with nonblocking_transaction(connection, lock_timeout_ms=50):
            state = migration_state.read_state(connection)
        summary = self._sum_up(connection, state.revision, state.running or state.migrated)
        summary["layouts"] = self._last.definitions.layouts
        summary["details"] = self._last.definitions.details_digest
        summary["time_zone"] = read_time_zone(connection, self._databases.setup.host_url)
        return {"summary": summary}

    def _refresh(self, connection: Connection) -> bool:
        """Start a reading if the catalog has changed. Return whether the last one is up to date."""
        if self._thread.is_alive():
            return False
        version = catalog.read_version(connection)
        if version != self._last.version:
            self._thread = threading.Thread(target=self._read, args=(version,), name="definitions", daemon=True)
            self._thread.start()
            self._thread.join(PATIENCE_S)
        return version == self._last.version

    def _read(self, version: object) -> None:
        began_at = boot_time_s()
        try:
            with (
                translate_errors(Sentence("The shared tables cannot be inspected")),
                self._databases.open("hsmx_cluster definitions") as connection,
            ):
                self._last = _Reading(Definitions(catalog.read_definitions(connection)), version, began_at)
        except ClusterError as error:
            log.debug("The definitions are not read: %s", error.message)

    def _sum_up(self, connection: Connection, revision: str, is_migrating: bool) -> Summary:
        definitions = self._last.definitions
        return Summary(
            major_version=connection.info.server_version // 10000,
            revision=revision,
            is_migrating=is_migrating,
            digests=definitions.digests,
            portable=definitions.portable,
        )

    @handles(worker_api.ListDefinitions)
    def list_definitions(self, request: worker_api.ListDefinitions) -> Page:
        return self._last.definitions.get_page(request.buckets)

    @handles(worker_api.GetDetails)
    def get_details(self, request: worker_api.GetDetails) -> DetailsPage:
        return self._last.definitions.get_details(request.names)
