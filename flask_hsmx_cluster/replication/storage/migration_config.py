"""The constants of ``hsmx-cluster migrate`` (:mod:`..migration`) that its processes and its SQL triggers share."""

from typing import Final, Literal

#: ``lead``: the passive gateway migrates every row while the active one pauses its writes, and then takes over.
#: ``follow``: the passive gateway migrates its tables, and then copies the shared rows from the active gateway.
#: ``in_place``: the active gateway migrates while it serves.
Mode = Literal["lead", "follow", "in_place"]

#: The migrate command sends a keep-alive at this interval, in seconds. After the timeout, both gateways abort.
#: During an announced restart of an agent, the timeout does not begin.
RENEW_INTERVAL_S: Final = 2.0
RENEW_TIMEOUT_S: Final = 15.0
#: A migration is given up when it has waited this many seconds for locks.
LOCK_TIMEOUT_S: Final = 20
#: A session proves that it belongs to the migration by a random token, its *ticket*, in this setting or in its
#: application name.
TICKET_SETTING: Final = "hsmx_cluster.migration"
SESSION_NAME: Final = "hsmx-cluster migrate "
TICKET_PATTERN: Final = "^[0-9a-f]{32}$"
#: The error of a write while the active gateway pauses writes for the peer's migration. The web app recognises it.
PAUSED_MESSAGE: Final = "Shared data cannot be changed while the other gateway migrates it"
#: This pseudo table name in ``dirty_key`` records that a migration changed the database outside of replication.
MIGRATED: Final = "migrated"
