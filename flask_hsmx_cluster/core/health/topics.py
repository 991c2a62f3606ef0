"""Topics: each alarm, and each next step, leads to the page that helps with it."""

from collections.abc import Mapping

from .. import declarations
from ..i18n.sentence import Sentence

#: All topics by name. Each topic registers itself here.
TOPICS: dict[str, Topic] = {}


class Topic:
    """Links a group of alarms, or a suggested next action, to the page that helps with it.

    Features declare their topics in ``api.py``.

    :param name: the topic's identifier, which the status uses in ``next_step``.
    :param label: the text of the link to its page.
    :param view: the endpoint of its page.
    :param query: further arguments of ``url_for``.
    """

    def __init__(self, name: str, label: Sentence, view: str, query: Mapping[str, str] | None = None) -> None:
        self.name = name
        self.label = label
        self.view = view
        self.query = query or {}
        TOPICS[name] = self


def get_topic(name: str) -> Topic:
    declarations.complete()
    return TOPICS[name]
