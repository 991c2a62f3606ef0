"""Lets the host app ask whether it may write shared tables, which the write fence refuses on a passive gateway."""

import sys
from typing import Any

from sqlalchemy import Connection, Engine, text

#: The execution option under which a simulated pair leaves its answer, as a function.
SIMULATED_FENCE = "hsmx_cluster_writable"
_INSTALLED = text("SELECT to_regprocedure('hsmx_cluster.writable()') IS NOT NULL")
_WRITABLE = text("SELECT hsmx_cluster.writable()")


def may_write(bind: Any) -> bool:
    """Return whether shared rows can be written now: this gateway is the active one, or is in no cluster.

    It asks the database, so it works before ``init_app`` and without the agent.

    :param bind: an SQLAlchemy session, connection or engine.
    """
    if isinstance(bind, Connection):
        if simulated := bind.engine.get_execution_options().get(SIMULATED_FENCE):
            return bool(simulated())
        if bind.dialect.name != "postgresql":
            return True
        return not bind.scalar(_INSTALLED) or bool(bind.scalar(_WRITABLE))
    if not isinstance(bind, Engine):
        return may_write(bind.get_bind())
    migration = _migration_connection()
    if migration is not None and migration.engine.url == bind.url:
        # The migration's own connection is used, so that the cluster can see that this migration step called may_write.
        return may_write(migration)
    # A separate connection, so that the caller's session is not left in a transaction.
    with bind.connect() as connection:
        return may_write(connection)


def _migration_connection() -> Connection | None:
    """Return the connection of the Alembic migration that is running, if one is."""
    if "alembic.op" not in sys.modules:
        return None
    try:
        connection: Connection | None = sys.modules["alembic.op"].get_bind()
    except NameError, AttributeError:  # Alembic raises this if no migration is running
        return None
    return connection
