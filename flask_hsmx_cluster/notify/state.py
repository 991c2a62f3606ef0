"""Keeps the notification history and queues across restarts, in a file in the state directory.

The file holds no secret. An unreadable file counts as empty, and a failed write does not stop the agent.
"""

import json
import logging
from dataclasses import asdict, dataclass, field
from pathlib import Path

from ..core.i18n.sentence import add_translation_keys, restore_translatable_texts
from ..core.linux import file_io
from ..core.linux.clock import Moment, boot_time_s
from ..core.logs import FailureLog
from ..core.values import read, write
from ..errors import cause_of
from .policy import HistoryEntry, StoredTarget, TargetState

log = logging.getLogger(__name__)

FILE_NAME = "notifications.json"
#: Limit on the file's size, in bytes.
MAX_SIZE = 8 * 1024 * 1024
_StoredTargets = dict[str, StoredTarget]


@dataclass
class StateFile:
    """The file that keeps the notification state across restarts.

    :param targets: each target's state, by its name.
    :param last_event_id: id of the newest event that was examined; None if none was.
    """

    path: Path
    targets: dict[str, TargetState] = field(default_factory=dict)
    last_event_id: int | None = None
    _written: str = ""
    _trouble: FailureLog = field(default_factory=lambda: FailureLog(log, "The notification history can be saved again"))

    @classmethod
    def load(cls, directory: str) -> StateFile:
        path = Path(directory) / FILE_NAME
        try:
            with path.open("rb") as file:
                data = json.loads(file.read(MAX_SIZE))
            data = restore_translatable_texts(data, data.get("sentences"))
            now = boot_time_s()
            age_s = max(0.0, -Moment(**data["at"]).left_s())
            states = {
                name: TargetState.from_stored(target, now, age_s)
                for name, target in read(_StoredTargets, data["voices"]).items()
            }
            return cls(path, states, None if data["seen"] is None else int(data["seen"]))
        except FileNotFoundError:
            return cls(path)
        except (OSError, ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            log.warning("The notification history cannot be read, so alarms are notified again: %s", error)
            return cls(path)

    def save(self) -> None:
        """Write the state if it has changed."""
        now = boot_time_s()
        states = {name: state.to_stored(now) for name, state in self.targets.items()}
        content = json.dumps([write(_copy_with_ages_set_to_zero(states)), self.last_event_id])
        if content == self._written:
            return
        data = {"at": asdict(Moment.after()), "seen": self.last_event_id, "voices": write(states)}
        try:
            file_io.write(self.path, json.dumps(add_translation_keys(data)))
            self._written = content
        except OSError as error:
            self._trouble.failed(f"The notification history cannot be saved: {cause_of(error)}")
        else:
            self._trouble.over()


def _copy_with_ages_set_to_zero(states: _StoredTargets) -> _StoredTargets:
    def reset(entries: list[HistoryEntry]) -> list[HistoryEntry]:
        return [{**entry, "age_s": 0} for entry in entries]

    return {
        name: {**state, "said": reset(state["said"]), "incidents": reset(state["incidents"])}
        for name, state in states.items()
    }
