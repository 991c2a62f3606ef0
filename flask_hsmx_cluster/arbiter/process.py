"""The agent's handle on the arbiter worker."""

from ..core.i18n.sentence import Sentence
from ..core.rpc.worker_process import RESTARTS, WorkerProcess


class ArbiterProcess(WorkerProcess):
    """The worker that talks to the arbiter."""

    MODULE = "flask_hsmx_cluster.arbiter"
    NAME = WHAT = Sentence("The arbiter client")
    LOOK = RESTARTS
