"""What the app tells the agent, and the copies of it in the state directory."""

import logging
import os
import stat
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

from ..core.agent_config import AgentConfig
from ..core.linux import file_io
from ..core.values import OMIT_DEFAULT, JsonConfig
from ..errors import ConfigError, cause_of

log = logging.getLogger(__name__)
#: The file that holds the configuration with which the agent last started successfully.
LAST_GOOD = "last-good-config.json"
#: The file in which an agent leaves a newly loaded configuration for the next agent.
NEXT = "next-config.json"
MAX_FILE_BYTES = 16 * 1024 * 1024


@dataclass(frozen=True)
class AppConfig(JsonConfig):
    """The result of loading the app. It may hold passwords.

    :param variables: the environment variables that the app sets as it loads. Services and hooks inherit them.
    :param seats: the locks and addresses that this copy of the app has won.
    """

    agent: AgentConfig = field(repr=False)
    variables: dict[str, str] = field(default_factory=dict, repr=False)
    seats: Annotated[tuple[str, ...], OMIT_DEFAULT] = field(default=(), compare=False)

    def save(self, name: str) -> None:
        """Save this configuration to a file that only the current user may read.

        A failed write does not stop the agent.
        """
        state_dir = Path(self.agent.state_dir)
        if read_saved_config(state_dir, name) == self:
            return
        try:
            file_io.write(state_dir / name, self.to_json())
        except OSError as error:
            log.warning("%s cannot be written: %s. The next start needs the app.", state_dir / name, cause_of(error))


def read_saved_config(state_dir: Path, name: str = LAST_GOOD, *, to_run: bool = True) -> AppConfig | None:
    """Return a saved configuration. Return None if there is none that this user can read and trust.

    :param to_run: True if an agent will run the commands in the configuration. Then only root and the current user are
        trusted as the file's owner. Otherwise the directory's owner is trusted too.
    """
    path = state_dir / name
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC), "rb") as file:
            directory = state_dir.stat()
            owners = {0, os.geteuid() if to_run else directory.st_uid}
            _require_trusted_owner(directory, os.fstat(file.fileno()), owners)
            config = AppConfig.from_json(file.read(MAX_FILE_BYTES).decode(errors="replace"))
        if not state_dir.samefile(config.agent.state_dir):
            raise ConfigError("it was saved in another directory")
    except FileNotFoundError, PermissionError:
        return None
    except (OSError, ConfigError, RecursionError) as error:
        log.warning("%s is ignored: %s", path, error.message if isinstance(error, ConfigError) else cause_of(error))
        return None
    return config


def consume_config_from_previous_agent(state_dir: Path) -> AppConfig | None:
    """Return the configuration that the previous agent left for this one. It is valid for one start only."""
    config = read_saved_config(state_dir, NEXT)
    try:
        file_io.remove(state_dir / NEXT)
    except OSError:
        return None
    return config


def _require_trusted_owner(directory: os.stat_result, file: os.stat_result, owners: set[int]) -> None:
    if not stat.S_ISREG(file.st_mode):
        raise ConfigError("it is not a regular file")
    if any(entry.st_uid not in owners or entry.st_mode & (stat.S_IWGRP | stat.S_IWOTH) for entry in (directory, file)):
        raise ConfigError("another user could have written it")
