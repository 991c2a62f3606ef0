"""Takes a returning gateway's unreplicated changes out of the host's database, and applies them again on request."""

import uuid

from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError

from ...core.i18n.sentence import Sentence
from ...core.rpc.dispatch import handles
from ...errors import DataConflict, RequestRefused
from ...quarantine import worker_api
from ...replication.scope.scope import digest
from ...replication.storage.quarantine_filter import CHANGED_ON_BOTH, Filter
from .quarantine import Entry, format_row
from .server import Server


def move_to_quarantine(server: Server) -> int:
    """Give each row that the server changed alone the peer's version, and return the number of changes."""
    transactions = list(server.unreplicated)
    changes = [change for transaction in transactions for change in transaction.changes]
    theirs = {(change.table, change.key): change for each in server.peer.unreplicated for change in each.changes}
    if changes:
        with server.begin() as connection:
            for change in reversed(changes):
                winner = theirs.get((change.table, change.key))
                change.table.write(connection, change.key, winner.new if winner else change.old)
    del server.unreplicated[: len(transactions)]
    batch = str(uuid.uuid4())
    now = server.wall_time
    for transaction in transactions:
        first = server.quarantine.newest_id + 1
        for number, change in enumerate(transaction.changes, first):
            note = CHANGED_ON_BOTH if (change.table, change.key) in theirs else ""
            server.quarantine.entries[number] = Entry(
                number, change, first, batch, server.node_id, transaction.term, transaction.committed_at, now, note
            )
            server.quarantine.newest_id = number
    return len(changes)


class Reapplier:
    """Applies quarantined transactions on the active gateway."""

    def __init__(self, server: Server) -> None:
        self._server = server

    @handles(worker_api.WorkerReapplyChange)
    def reapply_change(self, request: worker_api.WorkerReapplyChange) -> worker_api.ReapplyProgress:
        self._apply(request.there, request.row_id, request.seen if request.overwrite else None)
        return {"made": True}

    @handles(worker_api.WorkerReapplyChanges)
    def reapply_changes(self, request: worker_api.WorkerReapplyChanges) -> worker_api.ReapplyResults:
        results = worker_api.ReapplyResults(made=[], unfit=[])
        for number in request.ids:
            try:
                self._apply(request.there, number, None)
            except DataConflict as conflict:
                results["unfit"].append({"id": number, "kind": conflict.kind, "text": conflict.message})
            else:
                results["made"].append(number)
        return results

    @handles(worker_api.WorkerListUnrecordedAppliedChanges)
    def list_unrecorded_changes(self) -> worker_api.IdList:
        return {"ids": []}

    def _apply(self, there: bool, row_id: int, seen: str | None) -> None:
        """Apply the transaction of a change, or nothing of it.

        :param seen: the digest of the row that the operator has chosen to overwrite; empty for any row.
        """
        quarantine = (self._server.peer if there else self._server).quarantine
        if quarantine.get_entry(row_id).state != "kept":
            raise RequestRefused(Sentence("There is no such change in quarantine."), Sentence("Reload the list."))
        with self._server.begin() as connection:
            for entry in quarantine.select(Filter(transaction=row_id)):
                _apply_change(connection, entry, seen)


def _apply_change(connection: Connection, entry: Entry, seen: str | None) -> None:
    change = entry.change
    present = change.table.read(connection).get(change.key)
    token = digest(format_row(present))

    def build_conflict(kind: str, message: str, remedy: str) -> DataConflict:
        wanted, found, base = map(format_row, (change.new, present, change.old))
        return DataConflict(message, remedy, kind=kind, wanted=wanted, present=found, base=base, seen=token)

    if present != change.old and seen not in (token, ""):
        compare = Sentence("Compare both versions and choose one.")
        if change.old is None:
            text = Sentence("%(name)s exists on the active gateway with other values.", name=entry.name)
            raise build_conflict("exists", text, compare)
        text = Sentence("%(name)s was also changed on the active gateway.", name=entry.name)
        raise build_conflict("changed", text, compare)
    try:
        change.table.write(connection, change.key, change.new)
    except IntegrityError as error:
        text = Sentence("%(name)s violates a constraint of the table: %(detail)s", name=entry.name, detail=error.orig)
        raise build_conflict("rule", text, Sentence("Enter the row again with valid values.")) from None
