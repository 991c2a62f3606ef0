"""The requests about the shared database, and its section of the status."""

from __future__ import annotations

from ..core.health.status import Section
from ..core.rpc.request import ControlRequest, WebRequest
from ..values import Json

#: None while the database is not shared.
STATUS = Section[Json | None]("data")


class GetDataStatus(WebRequest[Json | None], name="data", rest="GET data"):
    """The replication status."""


class GetCoverage(WebRequest[Json], name="coverage", rest="GET data/coverage"):
    """The replication scope of each table."""


class GetScope(ControlRequest[Json], name="scope", slow=True):
    """The replication scope, with its patterns expanded to the tables that exist."""
