"""The agent's mode when the node store is unreadable: it reports the error and offers a repair.

A damaged store is not trusted, so this gateway holds no address and sends no heartbeat.
"""

import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ...errors import RequestRefused, cause_of
from ..i18n.sentence import Sentence
from ..linux import file_io
from ..rpc.dispatch import Dispatcher, handles
from ..rpc.request import ControlRequest
from ..store.sqlite import StoreDamaged, StoreError
from ..store.store import FILE_NAME
from . import api

#: Suffixes of SQLite's files.
SQLITE_SUFFIXES = ("", "-wal", "-shm", "-journal")


class RecoveryDispatcher(Dispatcher[ControlRequest[Any]]):
    """Answers every request except the repair with the store's error.

    :param error: what is wrong with the store.
    :param exit_process: ends this process; the service manager starts a new one.
    """

    def __init__(self, state_dir: str, error: StoreError, exit_process: Callable[[], None]) -> None:
        super().__init__(ControlRequest, self)
        self._state_dir = Path(state_dir)
        self._error = error
        self._exit_process = exit_process

    @handles(api.RepairStore)
    def repair_store(self) -> api.RepairResult:
        """Archive the store and restart as a standalone gateway."""
        if not isinstance(self._error, StoreDamaged):
            raise self._error  # a new store would not fix a version mismatch, a full disk or a second agent
        kept = archive_store(self._state_dir)
        self._exit_process()
        return {"kept": str(kept)}

    def get_request_class(self, wire_name: str) -> type[ControlRequest[Any]]:
        if wire_name != api.RepairStore.wire_name:
            raise self._error
        return api.RepairStore


def archive_store(state_dir: Path) -> Path:
    """Rename the store's files for later inspection, and return the new name.

    :raises RequestRefused: the files cannot be renamed.
    """
    names = (state_dir / f"{FILE_NAME}.damaged-{number}" for number in itertools.count(1))
    kept = next(name for name in names if not file_io.exists(name))
    try:
        for companion in SQLITE_SUFFIXES:
            path = state_dir / f"{FILE_NAME}{companion}"
            if file_io.exists(path):
                path.rename(f"{kept}{companion}")
    except OSError as error:
        raise RequestRefused(
            Sentence("The damaged node store cannot be renamed: %(why)s.", why=cause_of(error)),
            Sentence("The agent's user must own HSMX_CLUSTER_STATE_DIR."),
        ) from None
    return kept
