"""A pair of gateways in one process, for a host's tests and its development server.

The real agent runs on simulated machines. That needs no root, no network and no PostgreSQL. The pytest fixtures are in
:mod:`.fixtures`.
"""

from .development import simulate
from .gateway import Gateway
from .pair import GATEWAY_KEY, SimulatedPair, get_pair

__all__ = ["GATEWAY_KEY", "Gateway", "SimulatedPair", "get_pair", "simulate"]
