"""The client of the control socket, for programs that call this gateway's agent by the names of its verbs."""

from __future__ import annotations

from . import features
from .core.node.api import MAX_MAINTENANCE_S
from .core.rpc.client import (
    MAX_FINDINGS,
    MAX_LINE,
    MAX_MESSAGE,
    MAX_WORDS,
    SEE_LOG,
    ControlClient,
    error_from_dict,
    read_json,
    result_from_dict,
)
from .core.rpc.request import VERBS, Verb

__all__ = [
    "MAX_FINDINGS",
    "MAX_LINE",
    "MAX_MAINTENANCE_S",
    "MAX_MESSAGE",
    "MAX_WORDS",
    "SEE_LOG",
    "VERBS",
    "ControlClient",
    "Verb",
    "error_from_dict",
    "read_json",
    "result_from_dict",
]

features.load("api")  # Importing the features' api modules registers their requests in VERBS.
