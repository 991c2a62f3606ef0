"""Applies quarantined transactions again on the active gateway: each whole or not at all, and once.

Small transactions share a commit, which makes many of them fast. If the database rejects one, the group is halved
until that one is alone.

This runs in the replicator process. :mod:`.source` reads the changes, :mod:`.plan` checks them for conflicts,
:mod:`.replay_mode` writes them, and :mod:`.receipts` records that in the same commit.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property

import psycopg

from ..core.i18n.sentence import Sentence
from ..errors import ClusterError, DataConflict, RequestRefused
from ..replication.postgres import owner_rights
from ..replication.postgres.catalog import Name, TableSpec, describe_tables
from ..replication.postgres.failures import translate_errors
from ..replication.scope.scope import Scope
from ..replication.sequences.sequences import SharedSequences
from .conflicts import Conflict, OverwriteConsent, is_transient
from .plan import ReapplyPlan, get_target_table, make_conflict
from .receipts import AppliedChangeReceipts
from .references import ForeignKeys, ReferenceCheck
from .replay_mode import replay_mode
from .source import Change, QuarantineReader, Transaction, split_to_fit_memory
from .target import TargetTable

#: Maps a change's id to the error that kept its transaction from being applied, or to None on success.
Outcomes = dict[int, ClusterError | None]


class Reapplier:
    """Applies transactions from one gateway's quarantine.

    :param receipts: the record of applied changes. It holds a superuser's autocommit connection to the active gateway.
    :param active_id: the active gateway's node id.
    """

    def __init__(self, source: QuarantineReader, receipts: AppliedChangeReceipts, scope: Scope, active_id: str) -> None:
        self._source = source
        self._receipts = receipts
        self._active = receipts.active
        self._scope = scope
        self._active_id = active_id
        self._targets: dict[Name, TargetTable] = {}
        self._foreign_keys = ForeignKeys(self._active, scope)
        self._applied: set[int] = set()
        self._loaded: Mapping[int, Change] = {}

    def apply(self, ids: Sequence[int], *, overwrite: bool = False, seen: str = "") -> Outcomes:
        """Apply the transactions of these changes, in the order of their commits. Repeating this is harmless.

        :param overwrite: whether conflicting rows may be overwritten. ``seen`` limits this to conflicts the operator
            saw.
        :raises DatabaseFailure: another attempt may succeed, for example when this gateway may write again.
        """
        outcomes: Outcomes = {
            row_id: RequestRefused(Sentence("There is no change %(row_id)s in quarantine.", row_id=row_id))
            for row_id in ids
        }
        with translate_errors(Sentence("The change cannot be applied again")):
            self._applied = self._receipts.reconcile(self._source.connection)
            pending = []
            for transaction in self._source.transactions(ids):
                outcomes |= {
                    row_id: _build_error_if_applied_or_discarded(state)
                    for row_id, state in transaction.requested.items()
                }
                transaction.requested = {key: state for key, state in transaction.requested.items() if state == "kept"}
                transaction.sizes = {key: size for key, size in transaction.sizes.items() if key not in self._applied}
                if transaction.requested and transaction.sizes:
                    try:
                        self._look_up_tables(transaction)
                        pending.append(transaction)
                    except (RequestRefused, DataConflict) as error:
                        outcomes |= dict.fromkeys(transaction.requested, error)
            for group in split_to_fit_memory((each, len(each.sizes), sum(each.sizes.values())) for each in pending):
                outcomes |= self._apply(group, overwrite, seen)
        return outcomes

    def _look_up_tables(self, transaction: Transaction) -> None:
        """Look up the tables that a transaction changes, or raise an error if the transaction cannot be applied."""
        if transaction.truncates:
            raise RequestRefused(
                Sentence("Emptying a whole table cannot be applied again."),
                Sentence("Delete the rows on the active gateway."),
            )
        for name in transaction.tables - self._targets.keys():
            declared = self._scope.find(*name)
            remedy = Sentence("Export the row and enter it again.")
            if declared is None or declared.kind == "local":
                raise RequestRefused(Sentence("The table %(table_name)s is not shared.", table_name=name[1]), remedy)
            table = describe_tables(self._active, [TableSpec(*name)]).get(name)
            if table is None:
                detail = Sentence("the table no longer exists")
                message = Sentence("%(name)s no longer fits the table: %(detail)s", name=name[1], detail=detail)
                raise DataConflict(message, remedy, kind="schema")
            self._targets[name] = TargetTable(self._active, table, declared)

    def _apply(self, group: Sequence[Transaction], overwrite: bool, seen: str) -> Outcomes:
        consent = OverwriteConsent(overwrite, seen)
        try:
            return self._commit(group, consent)
        except DataConflict as error:
            return dict.fromkeys(group[0].requested, error)
        except psycopg.Error as error:
            if is_transient(error):
                raise
            if len(group) > 1:
                half = len(group) // 2
                return self._apply(group[:half], overwrite, seen) | self._apply(group[half:], overwrite, seen)
            try:
                rejection = consent.rejection(self._find_rejected_change(group[0], error), error).error()
            except DataConflict as unconfirmed:
                rejection = unconfirmed
            return dict.fromkeys(group[0].requested, rejection)

    def _commit(self, group: Sequence[Transaction], consent: OverwriteConsent) -> Outcomes:
        """Apply the conflict-free transactions of a group in one commit.

        :raises DataConflict: the group consists of one transaction, and that transaction conflicts.
        """
        outcomes: Outcomes = {row_id: None for transaction in group for row_id in transaction.requested}
        targets = {name: self._targets[name] for transaction in group for name in transaction.tables}
        applied = set(self._applied)
        written: list[tuple[str, int]] = []
        with owner_rights.transaction(self._active) as owners:
            with replay_mode(owners, targets.values(), self._scope, checks=consent.checks) as replay:
                for chunk in self._load_change_chunks(group):
                    every = [(get_target_table(targets, change), change) for _, changes in chunk for change in changes]
                    references = ReferenceCheck(self._source, self._foreign_keys, owners, every, applied)
                    plan = ReapplyPlan(targets, owners, every, applied, references)
                    for transaction, changes in chunk:
                        try:
                            writes = plan.add(changes, consent, whole=len(changes) == len(transaction.sizes))
                        except DataConflict as error:
                            if len(group) == 1:
                                raise
                            outcomes |= dict.fromkeys(transaction.requested, error)
                            continue
                        # Changes found by comparing tables may depend on each other, so they are checked together.
                        if len(group) > 1 and not changes[0].compared:
                            replay.add_checks()
                        for target, write in writes:
                            replay.add(target, write)
                        written += [(change.batch, change.id) for change in changes]
                    replay.run()
                    self._advance_sequences(every)
                consent.confirm()
            self._receipts.add(written)
        self._applied = applied
        return outcomes

    @cached_property
    def _sequences(self) -> SharedSequences:
        return SharedSequences(self._active, self._scope)

    def _advance_sequences(self, changes: Sequence[tuple[TargetTable, Change]]) -> None:
        for target in {target for target, _ in changes}:
            rows = [change.new_row for each, change in changes if each is target and change.new_row]
            self._sequences.advance_past(self._active, target.declared, target.table.key, rows)

    def _load_change_chunks(self, group: Sequence[Transaction]) -> Iterator[list[tuple[Transaction, list[Change]]]]:
        """Yield a group's changes in chunks that fit into memory. Only a single large transaction is split."""
        if len(group) == 1:
            for ids in group[0].chunks():
                yield [(group[0], self._load_changes(ids))]
        else:
            self._load_changes([row_id for transaction in group for row_id in transaction.sizes])
            yield [(transaction, self._load_changes(list(transaction.sizes))) for transaction in group]

    def _load_changes(self, ids: Sequence[int]) -> list[Change]:
        """Return changes as the active gateway would store them. The last result is cached for retries."""
        if not all(row_id in self._loaded for row_id in ids):
            with translate_errors(Sentence("The quarantine cannot be read")):
                self._loaded = self._source.changes(ids)
            for change in self._loaded.values():
                declared = get_target_table(self._targets, change).declared
                if declared.mirrored and change.source_node != self._active_id:
                    change.new_row = change.new_row and declared.swap_mirrored_columns(change.new_row)
                    change.base = change.base and declared.swap_mirrored_columns(change.base)
        return [self._loaded[row_id] for row_id in ids]

    def _find_rejected_change(self, transaction: Transaction, error: psycopg.Error) -> Conflict:
        """Return the change that most likely caused an error, and the existing row that has the same unique value."""
        changes = [change for change in self._loaded.values() if change.id in transaction.sizes]
        changes = sorted(changes or self._load_changes(next(transaction.chunks())), key=lambda change: change.id)
        for name in transaction.tables:
            target = self._targets[name]
            candidates = [change for change in changes if (change.schema_name, change.table_name) == name]
            if candidates and any(relation.name == error.diag.table_name for relation in target.table.relations):
                with suppress(psycopg.Error):
                    if duplicate := self._find_unique_conflict(target, candidates, error.diag.constraint_name):
                        return duplicate
                return make_conflict("database", target, candidates[0])
        return make_conflict("database", get_target_table(self._targets, changes[0]), changes[0])

    def _find_unique_conflict(
        self, target: TargetTable, changes: Sequence[Change], index_name: str | None
    ) -> Conflict | None:
        """Return the first change whose unique value is already used by a row that no change affects."""
        indexes = (index for relation in target.table.relations for index in relation.indexes)
        columns = next((index.columns for index in indexes if index.name == index_name and index.plain), ())
        wanted = {
            tuple((name, change.new_row[name]) for name in columns): change
            for change in changes
            if columns and change.new_row and all(change.new_row.get(name) is not None for name in columns)
        }
        with owner_rights.transaction(self._active) as owners:
            holders = target.lock(owners.of(target.table.oid, target.search_path), wanted)
        changed = {tuple((change.key or {}).items()) for change in changes if change.operation != "insert"}
        for value, change in wanted.items():
            for row in holders.get(value, ()):
                if tuple((name, row.values.get(name)) for name in change.key or ()) not in changed:
                    return make_conflict("unique", target, change, row.values)
        return None


def _build_error_if_applied_or_discarded(state: str) -> RequestRefused | None:
    if state == "reapplied":
        return RequestRefused(Sentence("This change has already been applied again."))
    if state == "discarded":
        return RequestRefused(Sentence("This change has been discarded."), Sentence("Restore it first."))
    return None
