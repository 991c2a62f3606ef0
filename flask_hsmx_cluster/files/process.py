"""The agent's handle on the files worker."""

from __future__ import annotations

from ..agent.workers import RESTARTS, WorkerDown, WorkerProcess
from ..sentence import Sentence


class FilesDown(WorkerDown):
    code = "files_down"


class FilesProcess(WorkerProcess):
    """The worker that synchronises files."""

    MODULE = "flask_hsmx_cluster.files"
    NAME = WHAT = Sentence("The file replication process")
    LOOK = RESTARTS
    Down = FilesDown
