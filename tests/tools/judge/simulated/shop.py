"""The simulator's replication, with a shop that numbers its invoices, and with copies that can be held up."""

from collections.abc import Callable

from tests.simulation.database import Database, Replication
from tests.simulation.machine import Machine
from tests.simulation.world import World


class Shop(Replication):
    """A subclass, so that it also fits the simulators of released versions."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        #: Is asked at each attempt whether guests buy at all.
        self.on_attempt: Callable[[], bool] = lambda: True
        #: Is told a confirmed sale's number, gateway and invoice number.
        self.on_sale: Callable[[int, str, int], None] = lambda *_sale: None
        self.lagging: set[str] = set()  #: gateways that apply none of the peer's writes
        self.locked: set[str] = set()  #: the same, but a restart of their PostgreSQL ends it
        self.filtered = False  #: the databases do not reach each other, and heartbeats pass
        self._unconfirmed: dict[int, tuple[str, int]] = {}

    def write(self, machine: Machine, guest: int) -> None:
        if self.on_attempt():
            self._unconfirmed[self.writes + 1] = machine.name, self._count_invoices(machine.database) + 1
            super().write(machine, guest)

    def acknowledge(self, number: int, both: bool) -> None:
        super().acknowledge(number, both)
        if number in self._unconfirmed:
            self.on_sale(number, *self._unconfirmed.pop(number))

    def follower_has_all(self, database: Database) -> bool:
        return not self._is_held_up(database.machine.peer) and super().follower_has_all(database)

    def _count_invoices(self, database: Database) -> int:
        """Count those too that the simulator has forgotten because both gateways have them."""
        peer = database.machine.peer.database
        return self.writes - len((peer.rows | peer.quarantine | database.quarantine) - database.rows)

    def _is_held_up(self, follower: Machine) -> bool:
        return follower.name in self.lagging or follower.name in self.locked

    def _is_link_up(self) -> bool:
        return not self.filtered and super()._is_link_up()

    def _poll_replication(self) -> None:
        self.locked = {name for name in self.locked if self._is_database_up(self.world.machines[name].database)}
        super()._poll_replication()

    def _stream_writes(self, machine: Machine) -> None:
        if not self._is_held_up(machine.peer):
            super()._stream_writes(machine)

    def _rejoin(self, active: Machine, other: Database) -> None:
        if not self._is_held_up(other.machine):
            super()._rejoin(active, other)
