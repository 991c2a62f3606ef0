"""The agent's handle on the services worker."""

from ..core.i18n.sentence import Sentence
from ..core.rpc.worker_process import RESTARTS, WorkerProcess


class ServicesProcess(WorkerProcess):
    """The worker that runs services and hooks."""

    MODULE = "flask_hsmx_cluster.services"
    NAME = WHAT = Sentence("The process for services and hooks")
    LOOK = RESTARTS
