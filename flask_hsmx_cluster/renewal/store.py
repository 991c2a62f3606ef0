"""The latest renewal as rows of the node store."""

from __future__ import annotations

from sqlalchemy import delete

from .. import models
from ..core.i18n.sentence import Sentence
from ..core.store.records import from_rows, to_rows
from ..core.store.sqlite import StoreFile, damaged
from ..core.values import write
from .steps import Renewal


class RenewalStore:
    """The part of the node store that holds the latest renewal."""

    def __init__(self, file: StoreFile) -> None:
        self._file = file

    def load(self) -> Renewal | None:
        """Return the latest renewal, or None if this cluster has had none."""
        with self._file.session() as session:
            row = session.get(models.Guide, 1)
            if row is None:
                return None
            [data] = from_rows(models.Guide, [row])
            try:
                return Renewal.from_dict({**data, "before": data["gateways"]})
            except ValueError:
                raise damaged(self._file.path, Sentence("a renewal cannot be read")) from None

    def save(self, renewal: Renewal) -> None:
        """Replace the stored renewal."""
        with self._file.session() as session:
            session.execute(delete(models.Guide))
            data = write(renewal)
            data["gateways"] = data.pop("before")
            session.add_all(to_rows(models.Guide, [data]))
