"""The agent's handle on the arbiter worker."""

from __future__ import annotations

from ..agent.workers import RESTARTS, WorkerProcess
from ..sentence import Sentence


class ArbiterProcess(WorkerProcess):
    """The worker that talks to the arbiter."""

    MODULE = "flask_hsmx_cluster.arbiter"
    NAME = WHAT = Sentence("The arbiter client")
    LOOK = RESTARTS
