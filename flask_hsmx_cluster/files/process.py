"""The agent's handle on its child process, the files worker (:mod:`.worker`)."""

from ..core.i18n.sentence import Sentence
from ..core.rpc.worker_process import RESTARTS, WorkerDown, WorkerProcess


class FilesWorkerDown(WorkerDown):
    code = "files_down"


class FilesProcess(WorkerProcess):
    """The worker that synchronises files."""

    MODULE = "flask_hsmx_cluster.files"
    NAME = WHAT = Sentence("The file replication process")
    LOOK = RESTARTS
    Down = FilesWorkerDown
