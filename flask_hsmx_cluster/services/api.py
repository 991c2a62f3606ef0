"""The requests about services, hooks and checks, and their section of the status."""

from __future__ import annotations

from ..core.health.status import Section
from ..values import Json

#: None where nothing follows the role, nor could.
STATUS = Section[Json | None]("services")
