"""The replicator's periodic work on the database, which the agent requests every second according to its role."""

from ...core.rpc.dispatch import handles
from .. import worker_api
from ..databases import Databases
from .follower import Follower
from .reversal import Reversal
from .role import DatabaseRole


class Housekeeping:
    """Calls :mod:`.role` for the sequences and the next promotion, and :mod:`.follower` for the subscriptions."""

    def __init__(self, databases: Databases, role: DatabaseRole, follower: Follower, reversal: Reversal) -> None:
        self._databases = databases
        self._role = role
        self._follower = follower
        self._reversal = reversal

    @handles(worker_api.MaintainActive)
    def maintain_active(self) -> None:
        connection = self._databases.connection()
        self._follower.forget_stalls()
        self._role.maintain_active(connection)

    @handles(worker_api.MaintainPassive)
    def maintain_passive(self) -> None:
        self._reversal.await_outcome()
        connection = self._databases.connection()
        self._role.maintain_passive(connection)
        self._follower.maintain(connection)
