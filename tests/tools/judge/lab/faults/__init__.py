"""What can happen to a pair in the lab. Each function is a kind of fault."""

from ..machine import FAULTS
from . import cables, database, files, network, operators, power, processes, season, states

__all__ = ["FAULTS", "cables", "database", "files", "network", "operators", "power", "processes", "season", "states"]
