"""Refreshes a materialized view whenever the active gateway has refreshed it. PostgreSQL does not replicate views.

An event trigger gives each refresh on the active gateway a version, in a replicated row. That row arrives after the
rows that the view was made from. Each gateway records which version its own view has.
"""

from collections.abc import Callable
from typing import Final

from psycopg import sql

from ...core.backoff import Backoff
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...errors import ClusterError, Finding, RequestRefused
from ..postgres import search_path
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.time_zone import select_time_zone
from ..task import BackgroundTask, Failure

VIEWS_SESSION: Final = "hsmx_cluster views"
#: How long a planned failover waits for the refreshes, in seconds.
HANDOVER_TIMEOUT_S: Final = 2.0
#: The first delay after a failed refresh, in seconds.
RETRY_DELAY_S: Final = 2.0
#: Selects the outdated views in the order of their refreshes. A passive gateway also fills those without a version.
_OUTDATED: Final = f"""
SELECT c.oid, c.oid::regclass::text, coalesce(last_value, 0), relispopulated
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
LEFT JOIN hsmx_cluster.sequence_position ON name = 'view ' || c.oid::regclass
LEFT JOIN hsmx_cluster.refreshed ON relation = c.oid
WHERE c.oid = ANY(ARRAY(SELECT ev_class FROM pg_rewrite))  -- spares reading all of pg_class
    AND relkind = 'm' AND {search_path.HOST_ONLY} AND version IS DISTINCT FROM coalesce(last_value, 0)
    AND (last_value IS NOT NULL OR NOT hsmx_cluster.leased())
ORDER BY 3, 1
""".encode()
_RECORD: Final = b"""INSERT INTO hsmx_cluster.refreshed VALUES (%s, %s)
ON CONFLICT (relation) DO UPDATE SET version = excluded.version"""
#: What ``CONCURRENTLY`` needs. Without it, a refresh that outlasts a failover would block the portal's reads.
_MAY_BE_READ_MEANWHILE: Final = """
SELECT relispopulated AND has_database_privilege(relowner, current_database(), 'TEMPORARY') AND EXISTS (
    SELECT FROM pg_index WHERE indrelid = c.oid AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL)
FROM pg_class c WHERE oid = %s"""
# The view's query must mean what it means in the host's sessions.
_HOST_SETTINGS: Final = f"""
SELECT set_config('row_security', 'on', true), set_config('TimeZone', zone, true)
FROM ({select_time_zone("(SELECT relowner FROM pg_class WHERE oid = %s)")}) AS configured
""".encode()


class ViewRefresher(BackgroundTask[Failure]):
    """Refreshes outdated views in the background, so that no commit waits for them."""

    def __init__(self, open_connection: Callable[[], Connection]) -> None:
        super().__init__("views", Failure(error="", remedy=""))
        self._open = open_connection
        self._retries = Backoff(RETRY_DELAY_S)

    def poll(self, connection: Connection) -> None:
        """Start the refreshes that are due. Call about once a second, while this gateway has all shared rows."""
        if self.under_way():
            return
        if not (outdated := connection.execute(_OUTDATED, prepare=True).fetchall()):
            self._state = self._idle
        if not self._state["error"]:
            self._retries.reset()
        if outdated and self._retries.begin_attempt_if_due(boot_time_s()):
            self._start(lambda: self._refresh_all([view[:3] for view in outdated]), **self._state)

    def require_filled(self, connection: Connection) -> None:
        """Before a planned failover, wait briefly for the refreshes. One that takes longer goes on afterwards.

        :raises RequestRefused: a view has no rows yet, so reading it would fail.
        """
        self.poll(connection)
        if self.under_way():
            self._thread.join(HANDOVER_TIMEOUT_S)
        for _, name, _, is_filled in connection.execute(_OUTDATED) if self.under_way() else ():
            if not is_filled:
                text = Sentence("The materialized view %(name)s is being refreshed.", name=name)
                raise RequestRefused(text, Sentence("Try again in a moment."))

    def findings(self) -> list[Finding]:
        remedy = Sentence("Mend the view or the rows that it reads. The gateway retries automatically.")
        return [Finding("table_view", self._state["error"], remedy, blocking=False)] if self._state["error"] else []

    def _refresh_all(self, views: list[tuple[int, str, int]]) -> Failure:
        outcome = self._idle
        for view in views:
            try:
                self._refresh(*view)
            except ClusterError as error:
                outcome = Failure(error=error.message, remedy=error.remedy)
        return outcome

    def _refresh(self, oid: int, name: str, version: int) -> None:
        """Refresh one view. PostgreSQL runs its query with the owner's rights, and the session ends afterwards."""
        failed = Sentence("The materialized view %(name)s cannot be refreshed", name=name)
        with translate_errors(failed), self._open() as connection, connection.transaction():
            connection.execute(_RECORD, (oid, version))
            connection.execute(_HOST_SETTINGS, (oid,))
            path = sql.SQL(", ").join(map(sql.Identifier, search_path.infer_search_path(connection, oid)))
            how = "CONCURRENTLY" if fetch_first_value(connection, _MAY_BE_READ_MEANWHILE, oid) else ""
            refresh = sql.SQL("SET LOCAL search_path = {}; REFRESH MATERIALIZED VIEW {} {}")
            connection.execute(refresh.format(path, sql.SQL(how), sql.SQL(name)))
