"""The requests to the arbiter's worker, and the arbiter's section of the status."""

from __future__ import annotations

from ..core.health.status import Section
from ..values import Json

#: None without an arbiter.
STATUS = Section[Json | None]("arbiter")
