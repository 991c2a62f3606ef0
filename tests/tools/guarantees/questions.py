"""The list of all decision tables. Each is computed by running a real core."""

from .on_purpose import FAIL_OVER, OTHER_RESTARTS, RESTART, RETURN, TAKE_OVER
from .roles import COMMITS, GRANTED, LAST_WRITES, LEASE, LISTENER, MOVES, OFFERED, TWO_ACTIVE, TWO_PASSIVE, WIRE
from .silence import HOLD, PATIENCE, PORT, RESTARTED, SILENCE, STARTING
from .tables import Table
from .third_party import ARBITER

#: The decision tables, in the order in which the page shows them.
SECTIONS: dict[str, tuple[Table, ...]] = {
    "The other gateway is not heard": (SILENCE, PORT, PATIENCE, HOLD, TAKE_OVER, ARBITER),
    "A gateway starts or comes back": (STARTING, TWO_PASSIVE, LISTENER, TWO_ACTIVE, RETURN),
    "Planned failover": (FAIL_OVER, MOVES, OFFERED, LAST_WRITES, GRANTED),
    "An agent is restarted": (RESTART, OTHER_RESTARTS, RESTARTED),
    "A gateway is active": (LEASE, WIRE, COMMITS),
}
TABLES = tuple(table for tables in SECTIONS.values() for table in tables)
