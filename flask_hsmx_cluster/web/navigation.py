"""The navigation of all pages: sections, and the pages of the open section."""

from __future__ import annotations

from typing import Any, NamedTuple

from flask import request, url_for

from ..extension import state
from ..replication.host_database import is_postgresql
from ..translate import gettext as _


class Link(NamedTuple):
    """An entry of the navigation. ``current`` is the value of ``aria-current``, or empty."""

    title: str
    url: str
    current: str = ""


#: Where the topics of alarms and the next steps lead, unless a page has their name.
_PLACES: dict[str, tuple[str, dict[str, Any]]] = {
    **{name: ("index", {"_anchor": "hsmx-paths"}) for name in ("links", "reconnect")},
    **{name: ("index", {"_anchor": f"hsmx-{name}"}) for name in ("data", "services")},
    **{name: (f"{name}_page", {}) for name in ("create", "failover", "replace", "leave", "conflict")},
    "settings": ("index", {"tab": "settings"}),
    "certificates": ("renewal", {}),
    "end_maintenance": ("maintenance_page", {}),
}


def place(topic: str, status: dict[str, Any]) -> str:
    """Return the address of the page for an alarm's topic or a next step."""
    view, values = _PLACES.get(topic, (topic, {}))
    if topic == "quarantine":
        waiting = (gateway["node"] for gateway in (status["data"] or {}).get("quarantine", ()) if gateway["waiting"])
        values = {"node": next(waiting, None)}
    return url_for(f".{view}", **values)


def is_settings_tab() -> bool:
    """Return whether the main page shows its form: on request, and whenever the form is shown again."""
    return request.args.get("tab") == "settings" or "read_back" in request.args or request.endpoint == _named("save")


def navigation(status: dict[str, Any] | None) -> list[list[Link]]:
    """Return the row of sections and, if the open section has several pages, the row of these."""
    sections = _sections(status or {})
    here = _open_page([url for pages in sections.values() for url in pages.values()])
    rows: list[list[Link]] = [[]]
    for title, pages in sections.items():
        is_open = here in pages.values()
        several = len(pages) > 1
        rows[0].append(Link(title, next(iter(pages.values())), ("true" if several else "page") if is_open else ""))
        if is_open and several:
            rows.append([Link(name, url, "page" if url == here else "") for name, url in pages.items()])
    return rows


def _sections(status: dict[str, Any]) -> dict[str, dict[str, str]]:
    """Return the address of each page by its title, by section."""
    database = is_postgresql(state().database_url()) or status.get("data")
    files = state().config.files.trees or status.get("files")
    sections: dict[str, list[tuple[str, str, object]]] = {
        _("Status"): [(_("Status"), "index", True)],
        _("Settings"): [
            (_("IP aliases and networks"), "networks", True),
            (_("PPPoE connections"), "pppoe", True),
            (_("Notifications"), "notifications", True),
            (_("Firewall rules"), "firewall", True),
            (_("Revisions"), "revisions", True),
        ],
        _("History"): [(_("History"), "history", True), (_("Events"), "events", True)],
        _("Rehearsal"): [(_("Rehearsal"), "rehearsal", True)],
        _("Data"): [
            (_("Quarantine"), "quarantine", database),
            (_("Compare the data"), "verify_page", database),
            (_("Archived data"), "aside", database),
            (_("Files"), "files", files),
            (_("What is shared"), "coverage", True),
        ],
        _("Certificates and upgrades"): [(_("Certificates and upgrades"), "renewal", True)],
    }
    found = {
        section: {
            title: url_for(f".{name}") for title, name, offered in pages if offered or _is_below(url_for(f".{name}"))
        }
        for section, pages in sections.items()
    }
    found[_("Settings")] = {_("General"): url_for(".index", tab="settings"), **found[_("Settings")]}
    return found


def _open_page(urls: list[str]) -> str:
    """Return the entry that the request belongs to. A page without an entry, such as a failover, is part of Status."""
    if is_settings_tab() or request.endpoint == _named("conflict_page"):
        return url_for(".index", tab="settings")
    return max(filter(_is_below, urls), key=len, default=url_for(".index"))


def _is_below(url: str) -> bool:
    return f"{request.script_root}{request.path}/".startswith(f"{url}/")


def _named(view: str) -> str:
    return f"{request.blueprint}.{view}"
