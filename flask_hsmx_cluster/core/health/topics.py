"""Topics: each alarm, and each next step, leads to the page that helps with it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ..i18n.sentence import Sentence

#: All topics by name. Each topic registers itself here.
TOPICS: dict[str, Topic] = {}
_NAMES_BY_ALARM: dict[str, str] = {}


class Topic:
    """Links a group of alarms, or a suggested next action, to the page that helps with it.

    Features declare their topics in ``api.py``.

    :param name: the topic's identifier, which the status uses in ``next_step``.
    :param label: the text of the link to its page.
    :param view: the endpoint of its page.
    :param query: further arguments of ``url_for``.
    :param alarms: the prefixes (one or two words) of the alarm keys that belong to this topic.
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


def find_help_topic_for_alarm(alarm_key: str) -> str:
    """Return the name of the topic whose prefix best matches an alarm's key, or ``events`` if no prefix matches."""
    parts = alarm_key.removeprefix("peer_").split("_")
    return _NAMES_BY_ALARM.get("_".join(parts[:2])) or _NAMES_BY_ALARM.get(parts[0], "events")
