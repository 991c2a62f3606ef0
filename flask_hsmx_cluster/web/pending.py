"""Registrations that their features do not make yet."""

from __future__ import annotations

from functools import partial

from flask import Blueprint, request

from ..core.health.status import Status
from ..core.health.topics import TOPICS
from ..core.web import masks
from ..replication.api import STATUS
from ..replication.web import has_database
from ..sentence import Sentence
from .navigation import DATA_MENU, SETTINGS_MENU, MenuEntry, add_menu_entry, add_topic_query


def register(blueprint: Blueprint) -> None:
    # settings/web.py
    add_menu_entry(MenuEntry(SETTINGS_MENU, 10, Sentence("General"), "index", {"tab": "settings"}, is_open=_is_general))
    add_menu_entry(MenuEntry(SETTINGS_MENU, 60, Sentence("Revisions"), "revisions"))
    blueprint.context_processor(lambda: {"settings_tab": is_settings_tab()})  # better: pass it to page("settings")
    # networks/web.py
    add_menu_entry(MenuEntry(SETTINGS_MENU, 20, Sentence("IP aliases and networks"), "networks"))
    # pppoe/web.py
    add_menu_entry(MenuEntry(SETTINGS_MENU, 30, Sentence("PPPoE connections"), "pppoe"))
    # notify/web.py, with add_mask(GetSettings, without_tokens)
    add_menu_entry(MenuEntry(SETTINGS_MENU, 40, Sentence("Notifications"), "notifications"))
    # replication/quarantine/web.py, with one add_mask(Request, function) for each of MASKED_VERBS
    add_menu_entry(MenuEntry(DATA_MENU, 10, Sentence("Quarantine"), "quarantine", is_offered=has_database))
    add_menu_entry(MenuEntry(DATA_MENU, 20, Sentence("Compare the data"), "verify_page", is_offered=has_database))
    add_menu_entry(MenuEntry(DATA_MENU, 30, Sentence("Archived data"), "aside", is_offered=has_database))
    add_topic_query(TOPICS["quarantine"], _first_waiting_gateway)

    if not masks.has_mask("settings"):
        from ..notify.config import without_tokens

        masks._MASKS["settings"].append(without_tokens)
    if not masks.has_mask("quarantine"):
        from ..replication.quarantine.masking import MASKED_VERBS, masked

        for verb in MASKED_VERBS:
            masks._MASKS[verb].append(partial(masked, verb))


def is_settings_tab() -> bool:
    """Return whether the main page shows its form: on request, and whenever the form is shown again."""
    is_saving = request.endpoint == f"{request.blueprint}.save"
    return request.args.get("tab") == "settings" or "read_back" in request.args or is_saving


def _is_general() -> bool:
    return is_settings_tab() or request.endpoint == f"{request.blueprint}.conflict_page"


def _first_waiting_gateway(status: Status) -> dict[str, str | None]:
    data = STATUS.of(status)
    gateways = data.get("quarantine", []) if data else []
    return {"node": next((gateway["node"] for gateway in gateways if gateway["waiting"]), None)}
