"""Checks that the passive gateway's tables can store the active gateway's rows.

Logical replication carries no DDL. So this runs before each copy or rejoin, and with the periodic checks. It reads both
catalogs, and leaves the comparison to :mod:`..scope.table_schema`.
"""

from dataclasses import replace

from ...core.i18n.sentence import Sentence, join_sentences
from ...errors import Finding
from ..postgres.catalog import SchemaMismatch, read_published_tables
from ..postgres.connections import Connection
from ..postgres.failures import translate_errors
from ..postgres.names import PUBLICATIONS
from ..prepare import table_checks
from ..scope.scope import Scope
from ..scope.table_schema import compare_layouts
from ..storage import migration_state


def compare_schemas(connection: Connection, peer: Connection, scope: Scope, name: str, peer_name: str) -> list[Finding]:
    """On the passive gateway, return how its shared tables differ from those of the active gateway.

    :param peer: a connection to the active gateway's database.
    """
    with translate_errors(Sentence("The tables of the two gateways cannot be compared")):
        sent = read_published_tables(peer, PUBLICATIONS, scope)
        declared = {(table.schema, table.table): table for table in table_checks.build_table_specs(scope)}
        # A table that is not declared here is read with all its columns.
        local_tables = [declared.get((table.schema, table.table)) or replace(table, columns=None) for table in sent]
        findings = compare_layouts(
            table_checks.read_layouts(peer, sent), table_checks.read_layouts(connection, local_tables), peer_name, name
        )
    hotfix = Sentence(
        "If the change was made by hand, `hsmx-cluster definitions` has the SQL that ends the difference."
    )
    return [replace(each, remedy=join_sentences([each.remedy, hotfix])) for each in findings]


def require_compatible_schema(
    connection: Connection, peer: Connection, scope: Scope, name: str, peer_name: str
) -> None:
    """Check that this gateway can store the active gateway's rows, before replication starts.

    :raises SchemaMismatch: the rows cannot be stored. The error gives the reason and the remedy.
    """
    migration_state.require_same_revision(connection, peer, name, peer_name)
    blocking = [finding for finding in compare_schemas(connection, peer, scope, name, peer_name) if finding.blocking]
    if blocking:
        more = Sentence("Similar findings: %(n)s.", n=len(blocking) - 1) if len(blocking) > 1 else ""
        raise SchemaMismatch(join_sentences([blocking[0].text, more]), blocking[0].remedy)
