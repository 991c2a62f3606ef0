"""Topics: each alarm, and each next step, leads to the page that helps with it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ..i18n.sentence import Sentence

#: All topics by name. Declarations add themselves.
TOPICS: dict[str, Topic] = {}
_NAMES_BY_ALARM: dict[str, str] = {}


class Topic:
    """A page that helps with some alarms, or a suggested next action. A feature's ``api.py`` declares it.

    :param name: what ``next_step`` of the status calls it.
    :param label: the text of the link to its page.
    :param view: the endpoint of its page.
    :param query: further arguments of ``url_for``.
    :param alarms: the first word, or the first two words, of the keys of its alarms.
    """

    def __init__(
        self, name: str, label: Sentence, view: str, query: Mapping[str, str] | None = None, alarms: Sequence[str] = ()
    ) -> None:
        self.name = name
        self.label = label
        self.view = view
        self.query = query or {}
        TOPICS[name] = self
        self.add_alarms(*alarms)

    def add_alarms(self, *prefixes: str) -> None:
        """Assign this topic to the alarms whose keys begin with one of these words."""
        _NAMES_BY_ALARM.update(dict.fromkeys(prefixes, self.name))


def find_topic(alarm_key: str) -> str:
    """Return the name of an alarm's topic; ``events`` if it has none. The longest match counts."""
    parts = alarm_key.removeprefix("peer_").split("_")
    return _NAMES_BY_ALARM.get("_".join(parts[:2])) or _NAMES_BY_ALARM.get(parts[0], "events")
