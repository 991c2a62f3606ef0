"""The part of the node store that holds the revisions, who made them, and the revisions on trial."""

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from sqlalchemy import select
from sqlalchemy.orm import Session

from ... import models as m
from ..i18n.sentence import Sentence
from ..rpc import user
from ..settings.json_form import SettingsJson
from ..settings.model import to_dict
from ..settings.revisions import Revision, RevisionRefused
from .records import (
    RevisionRows,
    clear_optional_table,
    has_columns_for,
    insert_into_optional_table,
    insert_revision_rows,
    read_revision_rows,
    read_rows_of_optional_table,
    revision_from_rows,
    revision_to_rows,
)
from .sqlite import StoreFile, StoreTooNew, damaged, from_later_version


@dataclass(frozen=True)
class Origin:
    """Who made a revision.

    :param automatic: True if the agent made the revision to revert settings that nobody confirmed.
    """

    user: str = ""
    automatic: bool = False


class RevisionLog:
    """Stores and reads the settings revisions, and their unsigned metadata."""

    def __init__(self, file: StoreFile) -> None:
        self._file = file

    @staticmethod
    def add(session: Session, revision: Revision) -> None:
        """Store a revision. If it uses a setting that has no column, its settings are stored as JSON too.

        :raises RevisionRefused: reading it back would report a damaged store.
        """
        rows = revision_to_rows(revision)
        settings = None if _is_read_whole(rows) else to_dict(revision.settings)
        if settings and (has_columns_for(rows, settings) or not _is_read_whole(rows, settings)):
            raise RevisionRefused("malformed", Sentence("These settings cannot be stored as they are."))
        insert_revision_rows(session, rows)
        if settings:
            insert_into_optional_table(
                session, m.REVISION_JSON, revision=revision.digest, settings=json.dumps(settings)
            )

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

    def readable(self, digests: Iterable[str]) -> Iterator[Revision]:
        """Yield stored revisions, except those that use a later version's setting. They remain after going back."""
        for digest in digests:
            with suppress(StoreTooNew):
                yield self.revision(digest)

    def read(self, session: Session, digest: str) -> Revision:
        rows = read_revision_rows(session, digest)
        if rows is None:
            raise damaged(self._file.path, Sentence("a settings revision is missing"))
        as_json = read_rows_of_optional_table(session, m.REVISION_JSON, m.REVISION_JSON.c.revision == digest)
        try:
            settings = json.loads(as_json[0].settings) if as_json else None
            if settings and not _is_read_whole(rows, settings):
                raise from_later_version(self._file.path)
            revision = revision_from_rows(rows, settings)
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


def _is_read_whole(rows: RevisionRows, settings: SettingsJson | None = None) -> bool:
    """Return whether reading loses nothing. The digest tells, because it covers every setting."""
    try:
        return revision_from_rows(rows, settings).digest == rows.row.digest
    except ValueError:
        return False
