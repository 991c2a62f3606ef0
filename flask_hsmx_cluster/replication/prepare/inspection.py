"""The replicator's handlers for requests that also come before a cluster exists, and so need no configuration.

The replicator is the agent's child process for PostgreSQL. Most of these come from :mod:`..in_agent.inspection`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from ...core.i18n.sentence import Sentence
from ...core.rpc.dispatch import handles
from ...core.rpc.request import cast_reply
from ...core.values import write
from .. import worker_api
from ..api import ExpandedReplicationScope, StoredColumns
from ..peer_api import ServerInfo
from ..postgres import identity
from ..postgres.connections import Connection, connect
from ..postgres.failures import translate_errors
from ..scope.scope import Scope
from . import row_counts, table_checks
from .preflight import DatabasePreflightReport
from .prepare import renew_secrets
from .requirements import survey_database
from .stored_columns import read_columns


class DatabaseInspector:
    """Answers the agent's requests about the database. Each request opens a connection with its own DSN."""

    @handles(worker_api.GetServerInfo)
    def get_server_info(self, request: worker_api.GetServerInfo) -> ServerInfo:
        with connect(request.dsn) as connection:
            [(port, database, version)] = connection.execute(
                "SELECT current_setting('port')::int, current_database(), current_setting('server_version_num')::int"
            )
            system = identity.read_system_id(connection)
        return {
            "port": port,
            "database": database,
            "version": version,
            "system": system,
            "certificate": request.certificate,
        }

    @handles(worker_api.SurveyDatabase)
    def survey_database(self, request: worker_api.SurveyDatabase) -> DatabasePreflightReport:
        with connect(request.dsn) as connection:
            survey = survey_database(connection, Scope.from_json(request.scope), request.listen)
        return cast_reply(request, write(survey))

    @handles(worker_api.RenewSecrets)
    def renew_secrets(self, request: worker_api.RenewSecrets) -> None:
        with connect(request.dsn) as connection:
            renew_secrets(connection, Path(request.path))

    @handles(worker_api.CountRows)
    def count_rows(self, request: worker_api.CountRows) -> worker_api.RowCounts:
        with _connect_and_parse_scope(request) as (connection, scope):
            return {"rows": row_counts.count_rows(connection, scope)}

    @handles(worker_api.GetLayouts)
    def get_layouts(self, request: worker_api.GetLayouts) -> worker_api.LayoutList:
        with _connect_and_parse_scope(request) as (connection, scope):
            layouts = table_checks.read_layouts_by_declared_name(connection, scope)
        return {"layouts": [layout.to_dict() for name, layout in layouts.items() if name in request.names]}

    @handles(worker_api.ExpandScope)
    def expand_table_patterns(self, request: worker_api.ExpandScope) -> ExpandedReplicationScope:
        with _connect_and_parse_scope(request) as (connection, scope):
            expanded = table_checks.expand_patterns(connection, scope)
            return {
                "scope": replace(expanded, local_oids=()).to_json(),
                "others": table_checks.list_other_tables(connection, scope),
                "unpublishable": table_checks.explain_unpublishable_tables(connection, expanded),
            }

    @handles(worker_api.ReadColumns)
    def read_columns(self, request: worker_api.ReadColumns) -> StoredColumns:
        with (
            connect(request.dsn) as connection,
            translate_errors(Sentence("The database's tables cannot be inspected")),
        ):
            return {"columns": read_columns(connection, request.tables)}


@contextmanager
def _connect_and_parse_scope(request: worker_api.RequestWithDsnAndScope) -> Iterator[tuple[Connection, Scope]]:
    with connect(request.dsn) as connection, translate_errors(Sentence("The shared tables cannot be inspected")):
        yield connection, Scope.from_json(request.scope)
