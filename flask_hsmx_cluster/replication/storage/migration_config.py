"""What the command line, the agent and the replicator agree on for a migration."""

from __future__ import annotations

from typing import Final, Literal

#: ``lead``: the passive gateway migrates every row while the active one pauses its writes, and then takes over.
#: ``follow``: it migrates its tables, and then takes the shared rows from the active gateway.
#: ``in_place``: the active gateway migrates while it serves.
Mode = Literal["lead", "follow", "in_place"]

#: The command renews its migration this often, s. Both gateways abort the migration after the timeout.
RENEW_INTERVAL_S: Final = 2.0
RENEW_TIMEOUT_S: Final = 15.0
#: A session belongs to the migration if it has the ticket in this setting, or after this application name.
TICKET_SETTING: Final = "hsmx_cluster.migration"
SESSION_NAME: Final = "hsmx-cluster migrate "
TICKET_PATTERN: Final = "^[0-9a-f]{32}$"
#: The error of a write during the pause. The web app recognises it.
PAUSED_MESSAGE: Final = "Shared data cannot be changed while the other gateway migrates it"
#: Marker in ``dirty_key``, in place of a table name: a migration has changed this database outside of replication.
MIGRATED: Final = "migrated"
