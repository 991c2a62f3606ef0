"""Whether a gateway's database may be promoted, after it was upgraded, restored or created anew.

:mod:`.continuity` finds the condition in the replicator process. The agent counts it in the gateway's health.
"""

from enum import StrEnum

from ...core.i18n.sentence import Sentence
from ...errors import Finding

#: The file in the state directory that records the database's identity.
CENSUS_FILE = "database_census.json"


class DatabaseCondition(StrEnum):
    """Says whether the database is usable, or was restored, or has lost rows.

    The values listed in :data:`UNPROVEN` are also stored in the database.
    """

    SOUND = "sound"
    UNAVAILABLE = "unavailable"  #: the agent cannot log in, or waits for the end of a restore
    RESTORED = "restored"  #: the database was replaced with its rows intact, and the peer had all of them
    RESTORED_AHEAD = "restored ahead"  #: the database was replaced with its rows intact, but the peer may lack some
    LOST = "lost"  #: the database has lost rows

    def is_healthy(self, peer_lost_rows: bool) -> bool:
        """Return whether a gateway whose database is in this condition counts as healthy.

        A restored database counts as better than a database that has lost its rows.
        """
        return self is DatabaseCondition.SOUND or (peer_lost_rows and self in RESTORED)


RESTORED = (DatabaseCondition.RESTORED, DatabaseCondition.RESTORED_AHEAD)
#: A database in one of these conditions is not promoted.
#: The condition is stored in ``node.joined_system`` until a copy from the peer replaces the data.
UNPROVEN = (*RESTORED, DatabaseCondition.LOST)
ROWS_LOST = Finding(
    "database_lost",
    Sentence("The database was replaced and has lost shared rows. It accepts no writes until it has a copy of them."),
    Sentence(
        "Bring the other gateway online and end its maintenance. The rows are then copied automatically. If it has "
        "lost them too, go back to the former database, or leave the cluster on both gateways and restore a backup."
    ),
)
_WAS_RESTORED = Finding(
    "database_restored",
    Sentence("The database was upgraded or restored, and has not been resynced with the other gateway yet."),
    Sentence("No action is needed. If the other gateway cannot take over, this one continues with its own rows."),
    blocking=False,
)
FINDINGS = {DatabaseCondition.LOST: ROWS_LOST, **dict.fromkeys(RESTORED, _WAS_RESTORED)}
