"""The agent's handle on the services worker."""

from __future__ import annotations

from ..agent.workers import RESTARTS, WorkerProcess
from ..sentence import Sentence


class ServicesProcess(WorkerProcess):
    """The worker that runs services and hooks."""

    MODULE = "flask_hsmx_cluster.services"
    NAME = WHAT = Sentence("The process for services and hooks")
    LOOK = RESTARTS
