"""The part of the node store that holds former revisions, who made them, and the revisions on trial."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from sqlalchemy import select
from sqlalchemy.orm import Session

from ... import models as m
from ..i18n.sentence import Sentence
from ..rpc import user
from ..settings.revisions import Revision
from .records import clear_optional_table, insert_into_optional_table, read_rows_of_optional_table, revision_from_row
from .sqlite import StoreFile, damaged


@dataclass(frozen=True)
class Origin:
    """Who made a revision.

    :param automatic: True if the agent made the revision to revert settings that nobody confirmed.
    """

    user: str = ""
    automatic: bool = False


class RevisionLog:
    """Reads the stored settings revisions, and stores their unsigned metadata."""

    def __init__(self, file: StoreFile) -> None:
        self._file = file

    def list_stored_revisions(self, digests: Sequence[str]) -> dict[int, str]:
        """Return the digest of each stored revision, by revision number.

        Of two revisions with one number, the first is used.
        """
        table = m.SettingsRevision
        with self._file.session() as session:
            numbers = {digest: number for digest, number in session.execute(select(table.digest, table.number))}
        return {numbers[digest]: digest for digest in reversed(digests) if digest in numbers}

    def revision(self, digest: str) -> Revision:
        """Return a stored revision."""
        with self._file.session() as session:
            return self.read(session, digest)

    def read(self, session: Session, digest: str) -> Revision:
        row = session.get(m.SettingsRevision, digest)
        if row is None:
            raise damaged(self._file.path, Sentence("a settings revision is missing"))
        try:
            revision = revision_from_row(row)
        except ValueError as error:
            raise damaged(
                self._file.path, Sentence("a settings revision cannot be read: %(error)s", error=error)
            ) from None
        if revision.digest != digest:
            raise damaged(self._file.path, Sentence("a settings revision does not match its digest"))
        return revision

    def origin(self, digest: str) -> Origin:
        """Return who made a revision, as far as that is known."""

        def read(session: Session) -> Origin:
            rows = read_rows_of_optional_table(session, m.REVISION_ORIGINS, m.REVISION_ORIGINS.c.revision == digest)
            return Origin(user.sanitise_name(rows[0].user), bool(rows[0].automatic)) if rows else Origin()

        return self._file.cached(f"origin {digest}", read)

    def store_revision_origin(self, digest: str, origin: Origin) -> None:
        """Store who made a revision, unless that is already known or the revision is not stored."""
        if origin != Origin() and self.origin(digest) == Origin():
            with self._file.open_cache_clearing_session() as session:
                if session.get(m.SettingsRevision, digest) is not None:
                    insert_into_optional_table(session, m.REVISION_ORIGINS, revision=digest, **vars(origin))

    @staticmethod
    def store_current_user_as_author(session: Session, revision: Revision) -> None:
        """Record the current user as the author of a new revision."""
        if user.current():
            session.flush()
            insert_into_optional_table(
                session, m.REVISION_ORIGINS, revision=revision.digest, **vars(Origin(user.current()))
            )

    def trials(self) -> list[str]:
        """Return the revisions that were saved on trial (reverted unless confirmed), each as JSON."""
        with self._file.session() as session:
            return [row.trial for row in read_rows_of_optional_table(session, m.SETTINGS_TRIAL)]

    def set_trial_revisions(self, trials: Sequence[str]) -> None:
        """Replace the list of revisions that were saved on trial."""
        with self._file.session() as session:
            clear_optional_table(session, m.SETTINGS_TRIAL)
            for trial in trials:
                insert_into_optional_table(session, m.SETTINGS_TRIAL, trial=trial)
