"""The write fence, as listeners on the host's engine. It also notes the changes that the peer misses."""

import re
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from sqlalchemy import Connection, Engine, event
from sqlalchemy.engine.default import DefaultExecutionContext
from sqlalchemy.engine.interfaces import DBAPICursor

from ...replication.may_write import SIMULATED_FENCE
from ...web.read_only import MESSAGE_PREFIX, SQLSTATE
from .server import REPLICA, Server
from .tables import Rows, SharedTable, list_changes

_BEFORE = "hsmx_cluster_rows_before"
_WRITE = re.compile(
    r"""(?:^|\)|\*/)\s*(?:--.*\n\s*)*
    (?P<verb>INSERT|REPLACE|UPDATE|DELETE|TRUNCATE)\s+(?:(?:OR\s+\w+|INTO|FROM|TABLE|ONLY)\s+)*
    (?:(?:"[^"]+"|\w+)\.)?(?:"(?P<quoted>[^"]+)"|(?P<name>\w+))""",
    re.IGNORECASE | re.VERBOSE,
)


@dataclass(eq=False)
class WriteFence:
    """Refuses a change of shared data unless the current gateway's server is writable.

    :param get_server: returns the server of the gateway on which the calling code runs.
    :param is_lifted: returns True while every change passes, and none is noted.
    """

    engine: Engine
    tables: Sequence[SharedTable]
    get_server: Callable[[], Server]
    is_lifted: Callable[[], bool]

    def install(self, cleanup: ExitStack) -> None:
        dialect = self.engine.dialect
        listeners: dict[str, Callable[..., object]] = {
            "do_execute": partial(self._execute, dialect.do_execute),
            "do_executemany": partial(self._execute, dialect.do_executemany),
            "do_execute_no_params": partial(self._execute, dialect.do_execute_no_params),
            "commit": self._record_changes,
            "release_savepoint": self._record_changes_in_test,
            "rollback": _forget_rows,
        }
        for name, listener in listeners.items():
            event.listen(self.engine, name, listener)
            cleanup.callback(event.remove, self.engine, name, listener)
        self.engine.update_execution_options(**{SIMULATED_FENCE: self._may_write})
        cleanup.callback(self.engine.update_execution_options, **{SIMULATED_FENCE: None})

    def _may_write(self) -> bool:
        return self.is_lifted() or self.get_server().is_writable

    def _execute(self, execute: Callable[..., None], cursor: DBAPICursor, statement: str, *rest: object) -> bool:
        """Check a statement. Return True if it has been executed here."""
        context = rest[-1]
        write = _WRITE.search(statement)
        if write is None or not isinstance(context, DefaultExecutionContext):
            return False
        name = write["quoted"] or write["name"].lower()
        table = next((table for table in self.tables if table.model.name == name), None)
        connection = context.root_connection
        if table is None or self.is_lifted() or REPLICA in connection.info:
            return False
        server = self.get_server()
        if server.is_writable:
            if not server.is_streaming and _BEFORE not in connection.info:
                connection.info[_BEFORE] = self._read_tables(connection)
            return False
        if table.scope.rows or (table.scope.columns and write["verb"].upper() == "UPDATE"):
            before = table.read(connection)
            execute(cursor, statement, *rest)
            if table.read(connection) == before:
                return True
        cursor.close()  # unread rows of a RETURNING clause would keep the statement running
        raise self._refuse(connection, table)

    def _refuse(self, connection: Connection, table: SharedTable) -> Exception:
        """Undo the innermost savepoint or else the transaction, as PostgreSQL does, and return its error."""
        if nested := connection.get_nested_transaction():
            # The host still has to end its savepoint, so nested.rollback() would do too much.
            connection.dialect.do_rollback_to_savepoint(connection, nested._savepoint)
        else:
            connection.connection.rollback()
            _forget_rows(connection)
        base = self.engine.dialect.loaded_dbapi.InternalError
        kind: type[Exception] = type("ReadOnlySqlTransaction", (base,), {"sqlstate": SQLSTATE})
        return kind(f"{MESSAGE_PREFIX}: {table.scope.name} is shared data and cannot be changed here")

    def _read_tables(self, connection: Connection) -> dict[SharedTable, Rows]:
        return {table: table.read(connection) for table in self.tables}

    def _record_changes_in_test(self, connection: Connection, *_savepoint: object) -> None:
        """If a test has one transaction for all, the app's commits only release savepoints."""
        if connection is self.get_server().find_test_connection():
            self._record_changes(connection)

    def _record_changes(self, connection: Connection) -> None:
        if (before := connection.info.pop(_BEFORE, None)) is not None and not self.is_lifted():
            after = self._read_tables(connection)
            if changes := [change for table in after for change in list_changes(table, before[table], after[table])]:
                self.get_server().record(changes)


def _forget_rows(connection: Connection) -> None:
    if not connection.invalidated:
        connection.info.pop(_BEFORE, None)
