"""Why a quarantined transaction cannot be applied again, and which of its conflicts the operator has overruled.

The transaction never reached the active gateway, whose rows may have changed since. :mod:`.plan` finds the conflicts.
"""

import hashlib
import json
from dataclasses import dataclass, replace
from typing import Final, Literal

import psycopg

from ..core.i18n.sentence import Sentence
from ..errors import DataConflict, Values
from ..replication.postgres.names import SCHEMA
from ..replication.storage.quarantine_filter import CHANGED_ON_BOTH
from .source import Change

Kind = Literal["changed", "exists", "order", "gone", "unique", "reference", "rule", "trigger", "database", "schema"]

#: SQLSTATE classes of transient errors: connection, deadlock, resources, locks, shutdown.
_TRANSIENT: Final = ("08", "25", "40", "53", "55P03", "57", "58", "XX")
#: If a conflict's digest ends with this suffix, the overwrite also skips the host app's validating triggers.
_UNCHECKED: Final = "!"


@dataclass(frozen=True)
class Conflict:
    """A quarantined change that conflicts with the active gateway's data.

    :param name: the table name and the label of the changed row.
    :param present: the active gateway's conflicting row.
    :param parent: the name of a row that the change refers to, and that was not applied.
    """

    kind: Kind
    change: Change
    name: str
    present: Values | None = None
    detail: str = ""
    seen: str = ""
    parent: str = ""

    def error(self) -> DataConflict:
        change = self.change
        return DataConflict(
            *self._build_message_and_remedy(),
            kind=self.kind,
            wanted=change.new_row,
            present=self.present,
            base=change.base,
            seen=self.seen,
        )

    def _build_message_and_remedy(self) -> tuple[str, str]:
        """Return the error message for this conflict, and its remedy."""
        name = self.name
        detail = self.detail
        compare = Sentence("Compare both versions and choose one.")
        if self.kind == "changed" and self.present is None:
            return (
                Sentence("%(name)s no longer exists on the active gateway.", name=name),
                Sentence("Discard this change if it is the same event. If both must count, enter it again."),
            )
        if self.kind == "changed" and self.change.base is None and self.change.note != CHANGED_ON_BOTH:
            return Sentence("%(name)s may also have been changed on the active gateway.", name=name), compare
        if self.kind in ("changed", "exists") and row_matches_values(self.present, self.change.new_row):
            return (
                Sentence("%(name)s got the same change on the active gateway.", name=name),
                Sentence("Discard this change if it is the same event. If both must count, enter it again."),
            )
        match self.kind:
            case "changed":
                return Sentence("%(name)s was also changed on the active gateway.", name=name), compare
            case "exists":
                return Sentence("%(name)s exists on the active gateway with other values.", name=name), compare
            case "order":
                return (
                    Sentence("An earlier change to %(name)s is still in quarantine.", name=name),
                    Sentence("Apply or discard that change first."),
                )
            case "gone":
                return (
                    Sentence("%(name)s no longer exists on the active gateway.", name=name),
                    Sentence("Discard this change, or enter the row again."),
                )
            case "unique":
                return (
                    Sentence("%(name)s has a unique value that another row uses on the active gateway.", name=name),
                    Sentence("Change or delete that row first."),
                )
            case "reference" if self.parent:
                return (
                    Sentence(
                        "%(name)s belongs to %(parent)s, which is missing or is another row on the active gateway.",
                        name=name,
                        parent=self.parent,
                    ),
                    Sentence("Apply the change to that row first, or enter both rows again."),
                )
            case "reference":
                return (
                    Sentence("%(name)s violates a reference between rows: %(detail)s", name=name, detail=detail),
                    Sentence("Apply or delete the other row first."),
                )
            case "rule":
                return (
                    Sentence("%(name)s violates a constraint of the table: %(detail)s", name=name, detail=detail),
                    Sentence("Enter the row again with valid values."),
                )
            case "trigger" | "database":
                return (
                    Sentence("The database rejects the change to %(name)s: %(detail)s", name=name, detail=detail),
                    Sentence("Remove the cause, or discard this change."),
                )
            case "schema":
                return (
                    Sentence("%(name)s no longer fits the table: %(detail)s", name=name, detail=detail),
                    Sentence("Export the row and enter it again."),
                )


def row_matches_values(present: Values | None, values: Values | None) -> bool:
    """Return whether two rows are equal in the columns that both have. None means that a row does not exist."""
    if present is None or values is None:
        return present is values
    return all(present.get(name, value) == value for name, value in values.items())


def is_transient(error: psycopg.Error) -> bool:
    """Return whether a retry may fix a database error. An error from a trigger is final, unless it means read-only."""
    if _is_plpgsql_raise(error):
        return isinstance(error, psycopg.errors.ReadOnlySqlTransaction)
    return error.sqlstate is None or error.sqlstate.startswith(_TRANSIENT)


def _is_plpgsql_raise(error: psycopg.Error) -> bool:
    """Return whether an error comes from RAISE or ASSERT in PL/pgSQL, and not from a check of a constraint."""
    return error.diag.source_function in ("exec_stmt_raise", "exec_stmt_assert") and error.diag.schema_name != SCHEMA


class OverwriteConsent:
    """The operator's permission to overwrite conflicting rows while one transaction is reapplied.

    The operator is shown one conflict at a time, with a digest of that conflict and all earlier ones. The digest
    ensures that a row is overwritten only if the operator has seen it in its current state.

    :param seen: the digest of the last conflict that the operator saw. If it is empty, every row may be overwritten.
    """

    def __init__(self, overwrite: bool = False, seen: str = "") -> None:
        self.overwrites = overwrite
        self.checks = not (overwrite and seen.endswith(_UNCHECKED))
        self._seen = seen.removesuffix(_UNCHECKED)
        self._digest = "0"
        self._used_up = not overwrite or self._seen == self._digest
        self._first: Conflict | None = None

    def require(self, conflict: Conflict) -> None:
        """Accept a conflict for now if the operator allows overwriting. :meth:`confirm` makes the final decision.

        :raises DataConflict: overwriting is not allowed.
        """
        digested = json.dumps([self._digest, conflict.change.id, conflict.present], sort_keys=True)
        self._digest = hashlib.sha256(digested.encode()).hexdigest()[:48]
        conflict = replace(conflict, seen=self._digest)
        if self._used_up:
            raise conflict.error()
        self._first = self._first or conflict
        self._used_up = self._digest == self._seen

    def confirm(self) -> None:
        """Raise the first accepted conflict as an error, unless the operator has seen every conflict as it is now."""
        if self._first and self._seen and not self._used_up:
            raise self._first.error()

    def rejection(self, conflict: Conflict, error: psycopg.Error) -> Conflict:
        """Convert the database's rejection of a change to a conflict."""
        detail = (error.diag.message_detail or error.diag.message_primary or "")[:300]
        if _is_plpgsql_raise(error) and self.checks:
            self.confirm()
            detail = (error.diag.message_primary or "")[:300]
            return replace(conflict, kind="trigger", detail=detail, seen=self._digest + _UNCHECKED)
        if isinstance(error, psycopg.errors.UniqueViolation):
            return replace(conflict, kind="unique")
        if isinstance(error, psycopg.errors.ForeignKeyViolation):
            return replace(conflict, kind="reference", detail=detail)
        if isinstance(error, psycopg.errors.IntegrityError | psycopg.errors.DataError):
            return replace(conflict, kind="rule", detail=detail)
        return replace(conflict, kind="database", detail=detail)
