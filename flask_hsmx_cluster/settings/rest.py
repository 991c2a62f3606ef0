"""Settings in the REST API: how they are read, and when saving them disconnects the caller."""

from collections.abc import Collection, Mapping
from functools import partial

from ..core.node.api import GetStatus, ListPorts
from ..core.settings import model
from ..core.web import rest
from ..core.web.page import send
from ..errors import ClusterError
from . import differences, rest_input
from .api import GetSettings, ResolveConflict, RestoreRevision, RevertSettings, SaveSettings


@rest.register_normaliser("settings")
def normalise_settings(settings: object) -> object:
    rest_input.normalise_settings(settings, lambda: {port["name"] for port in send(ListPorts())["ports"]})
    return settings


@rest.register_normaliser("ends")
def normalise_ends(ends: object) -> object:
    rest_input.normalise_ends(ends)
    return ends


for _argument in ("duration_s", "within_s", "confirm_within_s"):
    rest.register_normaliser(_argument)(partial(rest_input.normalise_duration, _argument))


@rest.register_validator("settings")
def validate_settings(settings: object) -> list[str]:
    ignored_keys = rest_input.drop_custom_keys(settings, model.Settings, "settings")
    model.from_dict(settings)
    return ignored_keys


@rest.register_validator("ends")
def validate_ends(ends: object) -> list[str]:
    return rest_input.drop_custom_keys(ends, Mapping[str, model.LinkEnd], "ends")


def would_save_disconnect_client(request: SaveSettings | RestoreRevision, addresses: Collection[str]) -> bool:
    if request.dry_run:
        return False
    try:
        preview = send(request.from_json(request.to_json() | {"dry_run": True}))
    except ClusterError:
        return False  # the dry run failed, so the real request will fail too and report the error
    return any(address in preview.get("moves", ()) for address in addresses)


rest.register_disconnect_check(SaveSettings)(would_save_disconnect_client)
rest.register_disconnect_check(RestoreRevision)(would_save_disconnect_client)


@rest.register_disconnect_check(RevertSettings)
def would_revert_disconnect_client(request: RevertSettings, addresses: Collection[str]) -> bool:
    cluster = send(GetStatus())["cluster"]
    trial = cluster.get("unconfirmed") if cluster else None
    if not trial or request.revision not in (None, trial["revision"]):
        return False
    return any(address in trial["moves_back"] for address in addresses)


@rest.register_disconnect_check(ResolveConflict)
def would_conflict_resolution_disconnect_client(request: ResolveConflict, addresses: Collection[str]) -> bool:
    current = send(GetSettings())
    if current["conflict"] is None or current["settings"] is None:
        return False
    mine, theirs = differences.get_conflict_revisions(current)
    kept = mine if request.keep == "mine" else theirs
    return any(  # The map is cut short, so each address asks to come first in it.
        address in differences.map_removed_to_new_addresses(current["settings"], kept["settings"], [address])
        for address in addresses
    )
