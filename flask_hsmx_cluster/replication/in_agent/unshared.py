"""Raises an alarm for as long as the app has tables and nothing replicates them."""

from collections.abc import Callable, Iterator

from ...core.agent_config import AgentConfig
from ...core.health.alarms import Alarm
from ...core.i18n.sentence import Sentence
from ...core.node.manager import Manager


class UnsharedDataMonitor(Manager):
    """Without this alarm, a pair that shares no data would look healthy."""

    def __init__(self, config: AgentConfig, get_role: Callable[[], str], is_prepared: Callable[[], bool]) -> None:
        self._config = config
        self._get_role = get_role
        self._is_prepared = is_prepared

    def alarms(self) -> Iterator[Alarm]:
        config = self._config
        is_unprepared = config.scope and config.database_url and not self._is_prepared()
        if (config.unshared_tables or is_unprepared) and self._get_role() in ("active", "passive"):
            yield Alarm(
                "data_unshared",
                "warning",
                Sentence("The app's tables are not replicated, so a failover loses every write."),
                Sentence("Run `flask cluster check` as root. It names the cause."),
            )
