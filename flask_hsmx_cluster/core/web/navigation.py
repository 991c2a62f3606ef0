"""The menu of all pages, and the links that lead from an alarm to its page."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from flask import request, url_for

from ..health.status import Status
from ..health.topics import Topic, get_topic
from ..i18n.sentence import Sentence
from ..i18n.translate import gettext as _


class MenuSection(NamedTuple):
    """An entry of the menu's first row. Lower positions come first."""

    position: int
    title: Sentence


@dataclass(frozen=True)
class MenuEntry:
    """A page in the menu.

    :param position: the entry's place in its menu section. Lower positions come first.
    :param view: the Flask endpoint of the page.
    :param query: further arguments of ``url_for``.
    :param is_offered: a function that decides from the status whether to list the entry. The current page is always
        listed.
    :param is_open: a function that marks the entry as current for requests outside of the entry's own path.
    """

    section: MenuSection
    position: int
    title: Sentence
    view: str
    query: Mapping[str, str] = field(default_factory=dict)
    is_offered: Callable[[Status | None], bool] = lambda _status: True
    is_open: Callable[[], bool] = lambda: False


class Link(NamedTuple):
    """A rendered entry of the menu. ``current`` is the value of ``aria-current``, or empty."""

    title: str
    url: str
    current: str = ""


#: The menu sections in which several features have pages.
SETTINGS_MENU = MenuSection(20, Sentence("Settings"))
DATA_MENU = MenuSection(50, Sentence("Data"))

TopicQuery = Callable[[Status], Mapping[str, str | None]]
_ENTRIES: dict[tuple[MenuSection, int], MenuEntry] = {}
_TOPIC_QUERIES: dict[str, TopicQuery] = {}


def add_menu_entry(entry: MenuEntry) -> None:
    _ENTRIES[entry.section, entry.position] = entry


def register_help_page_query(topic: Topic, function: TopicQuery) -> None:
    """Register a function that computes, from the status, the query arguments for the link to an alarm's help page."""
    _TOPIC_QUERIES[topic.name] = function


def build_help_page_url(name: str, status: Status) -> str:
    """Return the URL of the page that helps with an alarm or with a suggested next step."""
    topic = get_topic(name)
    return _build_url(topic.view, _TOPIC_QUERIES[name](status) if name in _TOPIC_QUERIES else topic.query)


def build_menu(status: Status | None) -> list[list[Link]]:
    """Return the menu's two rows: the sections, and the pages of the open section if it has several."""
    sections: dict[MenuSection, list[Link]] = {}
    claimed_url = None
    for _place, entry in sorted(_ENTRIES.items()):
        url = _build_url(entry.view, entry.query)
        if entry.is_offered(status) or _is_request_path_under_url(url):
            sections.setdefault(entry.section, []).append(Link(_(entry.title), url))
        if entry.is_open():
            claimed_url = url
    open_url = claimed_url or _find_current_entry_url([link.url for links in sections.values() for link in links])

    rows: list[list[Link]] = [[]]
    for section, links in sections.items():
        current = ""
        if any(link.url == open_url for link in links):
            current = "true" if len(links) > 1 else "page"
        rows[0].append(Link(_(section.title), links[0].url, current))
        if current == "true":
            rows.append([link._replace(current="page") if link.url == open_url else link for link in links])
    return rows


def find_page_of_action() -> Link | None:
    """Return the page of the menu to which this request belongs, unless that is the status, or has just failed."""
    links = {Link(_(entry.title), _build_url(entry.view, entry.query)): entry for entry in _ENTRIES.values()}
    claimed = (link for link, entry in links.items() if entry.is_open())
    url = _find_current_entry_url([link.url for link in links])
    link = next(claimed, None) or next(link for link in links if link.url == url)
    has_failed = request.method == "GET" and link.url == request.script_root + request.full_path.removesuffix("?")
    return None if has_failed or link.url == url_for(".index") else link


def _build_url(view: str, query: Mapping[str, str | None]) -> str:
    arguments: dict[str, Any] = dict(query)
    return url_for(f".{view}", **arguments)


def _find_current_entry_url(urls: list[str]) -> str:
    """Return the URL of the menu entry for this request. A page without an entry belongs to the status page."""
    return max(filter(_is_request_path_under_url, urls), key=len, default=url_for(".index"))


def _is_request_path_under_url(url: str) -> bool:
    return f"{request.script_root}{request.path}/".startswith(f"{url}/")
