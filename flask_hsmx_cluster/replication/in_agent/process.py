"""The agent's handle on the replicator, its child process for PostgreSQL."""

from ...core.i18n.sentence import Sentence
from ...core.rpc.worker_process import WorkerDown, WorkerProcess
from ...errors import RequestRefused


class ReplicatorDown(WorkerDown):
    code = "replicator"


class ReplicatorProcess(WorkerProcess):
    """The worker process that operates PostgreSQL. If it dies, the write lease expires by itself.

    :param shared: whether the database is shared. It may become shared later, when it is prepared.
    """

    MODULE = "flask_hsmx_cluster.replication"
    NAME = Sentence("The replicator")
    WHAT = Sentence("The database")
    LOOK = Sentence("Check that PostgreSQL is running.")
    Down = ReplicatorDown

    def __init__(self, log_level: str = "INFO", shared: bool = True) -> None:
        super().__init__(log_level)
        self.shared = shared


def require_shared_database(worker: ReplicatorProcess) -> None:
    if not worker.shared:
        raise build_not_shared_error()


def build_not_shared_error() -> RequestRefused:
    return RequestRefused(
        Sentence("This gateway's database is not shared."), Sentence("Run `flask cluster database prepare` as root.")
    )
