"""The client of the control socket, for programs that call this gateway's agent by the names of its verbs."""

from . import features
from .core.rpc.client import ControlClient
from .core.rpc.request import VERBS

__all__ = ["VERBS", "ControlClient"]

features.load("api")  # Importing the features' api modules registers their requests in VERBS.
