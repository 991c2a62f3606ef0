"""The warnings that pages and commands fetch from the agents when they save settings."""

from ..core.settings.json_form import (
    SettingsJson,
)
from ..core.settings.model import from_dict
from ..errors import FindingJson
from .api import RunPreflight, SaveResult
from .client import Send


def fetch_virtual_mac_warnings(present: SettingsJson, wanted: SettingsJson, send: Send) -> list[FindingJson]:
    """Return both agents' warnings about a change that affects the shared addresses of a virtual MAC."""
    before, after = (
        (settings.virtual_ips, settings.networks, settings.aliases) for settings in map(from_dict, (present, wanted))
    )
    if before == after or not any(vip.virtual_mac for vip in (*before[0], *after[0])):
        return []
    findings = send(RunPreflight(settings=wanted))["findings"]
    return [finding for finding in findings if finding["key"] == "virtual_mac"]


def list_dropped_keys(result: SaveResult) -> list[FindingJson]:
    """Return the warnings that follow an edit. Whoever adds a webhook by hand has chosen to give it no key."""
    return [warning for warning in result.get("warnings", ()) if warning["key"] == "signing_key_dropped"]
