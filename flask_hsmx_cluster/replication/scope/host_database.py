"""Finds the host app's database URL and models from the arguments of ``HSMXCluster``, for :mod:`.host_app`.

It also hides the cluster's own tables from Alembic's autogenerate.
"""

import functools
import re
from dataclasses import dataclass, field
from typing import Any

from flask import current_app
from sqlalchemy import URL, Engine, MetaData

from ...core.database_address import SOCKET_DIRECTORY, DatabaseAddress, parse_database_url
from ...core.late_imports import after_import
from ...errors import ConfigError

_OUR_SCHEMAS = re.compile(r"hsmx_cluster(_aside(_[0-9]+)?)?")


@dataclass(frozen=True)
class HostModels:
    """The host's tables.

    :param shared: the tables of the replicated database, or None if none are known.
    :param elsewhere: the tables of the host's other databases, by the name of their bind.
    """

    shared: MetaData | None
    elsewhere: dict[str, MetaData] = field(default_factory=dict)


def find_models(db: Any, metadata: MetaData | None, url: str | None) -> HostModels:
    """Return the host's tables.

    :param metadata: the metadata that the host passed explicitly.
    :param url: the shared database's URL, if configured.
    """
    binds: dict[str | None, MetaData] = getattr(db, "metadatas", {})
    if metadata is None:
        bind = None if url else _find_single_database_bind(db)
        candidate = binds.get(bind) if bind else getattr(db, "metadata", None)
        metadata = candidate if isinstance(candidate, MetaData) else _find_only_declarative_base(db)
    others = {name: bound for name, bound in binds.items() if bound is not metadata and bound.tables}
    if not others:
        return HostModels(metadata)
    place = _database_address(url or get_database_url(db) or "")
    same = [
        others.pop(name)
        for name in list(others)
        if name in db.engines and _database_address(db.engines[name].engine.url) == place
    ]
    if same:  # several binds may name one database
        parts = [*filter(None, [metadata]), *same]
        metadata = MetaData()
        for table in (table for part in parts for table in part.tables.values() if table.key not in metadata.tables):
            table.to_metadata(metadata).info = table.info
    return HostModels(metadata, {name or "default": bound for name, bound in others.items()})


def _database_address(url: str | URL) -> DatabaseAddress:
    address = parse_database_url(url)
    is_local = address.host in ("localhost", "127.0.0.1", "::1", "/run/postgresql")
    return address._replace(host=SOCKET_DIRECTORY) if is_local else address


def _find_only_declarative_base(db: Any) -> MetaData | None:
    """Return the metadata of the only declarative base. Flask-SQLAlchemy-Lite does not track models."""
    if not hasattr(type(db), "engines"):
        return None
    from sqlalchemy.orm import DeclarativeBase, DeclarativeBaseNoMeta

    candidates = {
        base.metadata
        for kind in (DeclarativeBase, DeclarativeBaseNoMeta)
        for base in kind.__subclasses__()
        if base.metadata.tables and not base.__module__.startswith("flask_hsmx_cluster.")
    }
    return candidates.pop() if len(candidates) == 1 else None


@functools.cache
def hide_cluster_tables_from_alembic() -> None:
    """Keep Alembic's autogenerate from dropping the cluster's tables, if the host ever imports it."""
    after_import("alembic.autogenerate", _register_alembic_comparator)


def _register_alembic_comparator() -> None:
    from alembic.autogenerate import comparators

    def exclude_cluster_schemas(_context: object, upgrade: Any, schemas: set[str | None]) -> Any:
        ours = {name for name in schemas if _OUR_SCHEMAS.fullmatch(name or "")}
        # Alembic 1.18 and later compare tables after this hook, so the cluster's schemas are removed here.
        schemas -= ours
        upgrade.ops[:] = [operation for operation in upgrade.ops if getattr(operation, "schema", None) not in ours]

    comparators.dispatch_for("schema")(exclude_cluster_schemas)


def get_database_url(db: Any) -> str | None:
    """Return the URL of the database behind a Flask-SQLAlchemy object or an engine."""
    if db is None:
        return None
    if isinstance(db, Engine):
        engine = db
    else:
        try:
            bind = _find_single_database_bind(db)
            engine = db.engines[bind] if bind else db.engine
        except RuntimeError:
            raise ConfigError(
                f"The db passed to HSMXCluster is not set up for the app {current_app.name!r}.",
                "Call db.init_app(app), and pass the db that the models use.",
            ) from None
    # A test may have put a connection in the engine's place.
    return str(engine.engine.url.render_as_string(hide_password=False))


def _find_single_database_bind(db: Any) -> str | None:
    """Return Flask-SQLAlchemy's only bind if there is no default database.

    :raises ConfigError: there are several.
    """
    binds = current_app.config.get("SQLALCHEMY_BINDS") or {}
    if not hasattr(type(db), "engines") or current_app.config.get("SQLALCHEMY_DATABASE_URI") or None in binds:
        return None
    if len(binds) > 1:
        raise ConfigError(
            f"SQLALCHEMY_BINDS names several databases ({', '.join(map(str, binds))}), and none is the default one.",
            "Set HSMX_CLUSTER_DATABASE_URL to the URL of the shared database, and pass its tables to "
            "HSMXCluster: metadata=db.metadatas[...].",
        )
    return next(iter(binds), None)
