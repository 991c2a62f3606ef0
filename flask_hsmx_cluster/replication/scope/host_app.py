"""Gives pages and commands the host app's database, and its *scope*: the declaration of what is replicated."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from flask import current_app
from sqlalchemy import MetaData, make_url

from ...core.web.state import state
from ..api import Coverage
from .coverage import build_coverage
from .declare import DeclaredScope, read_sharing_declarations
from .host_database import HostModels, find_models, get_database_url
from .rules import Declaration, rules_where


@dataclass(frozen=True)
class HostDatabase:
    """The database of one app.

    :param db: a Flask-SQLAlchemy object, an SQLAlchemy engine, or None.
    :param metadata: the host's tables, if it has given them itself.
    :param declarations: the declarations made with :meth:`HSMXCluster.scope`, by table.
    """

    db: Any
    metadata: MetaData | None
    declarations: Mapping[str, Declaration]
    configured_url: str | None
    local_interfaces: str
    shared_tables: tuple[str, ...]

    def is_replicable(self) -> bool:
        url = self.url()
        return url is not None and make_url(url).get_backend_name() == "postgresql"

    def url(self) -> str | None:
        """Return the URL of the host's database, or None."""
        return self.configured_url or get_database_url(self.db)

    def models(self) -> HostModels:
        """Return the host's tables."""
        return find_models(self.db, self.metadata, self.configured_url)

    def tables(self) -> MetaData | None:
        """Return the tables of the shared database, or None."""
        return self.models().shared

    def declared(self) -> DeclaredScope:
        """Return the replication scope as currently declared.

        :raises ConfigError: a declaration cannot work. The message names the table and the field.
        """
        tables = self.models()
        return read_sharing_declarations(
            tables.shared, self.declarations, rules_where(self.local_interfaces), tables.elsewhere, self.shared_tables
        )

    def coverage(self) -> Coverage:
        """Return what is shared of each table and field, and why.

        :raises ConfigError: a declaration cannot work. The message names the table and the field.
        """
        return build_coverage(self.tables(), self.declared(), replicable=self.is_replicable(), call=state().call)

    def scope_json(self) -> str:
        """Return the replication scope for the agent; empty if nothing can be replicated."""
        has_tables = self.tables() is not None or self.declarations or self.shared_tables
        return self.declared().scope.to_json() if has_tables and self.is_replicable() else ""

    def has_unshared_tables(self) -> bool:
        """Return whether the app has tables but none is replicated, even if it never passed ``db`` to the extension."""
        forgotten = getattr(current_app.extensions.get("sqlalchemy"), "metadata", None)
        tables = self.tables() or (forgotten if isinstance(forgotten, MetaData) else None)
        has_tables = bool(tables.tables) if tables is not None else self.db is not None
        return has_tables and not self.scope_json()


def host_database() -> HostDatabase:
    """Return the database of the current app."""
    return state().part(HostDatabase)
