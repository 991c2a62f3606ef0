"""The states in which every page is tested, and the list of all pages."""

from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

from flask import Flask

from . import real_agent, replies
from .database import make_change
from .real_agent import PEER_ID, RealAgent, Scene, borrow
from .renewing import DictatedRenewal
from .replies import compared, files, make_file_tree_status

#: What removable features add to the web tests. Each such feature has a ``web_support.py`` beside its unit tests.
FEATURE_SUPPORT = [
    import_module(f"..unit.{path.parent.name}.web_support", __package__)
    for path in sorted(Path(__file__).parents[1].glob("unit/*/web_support.py"))
]
#: Pages that need arguments.
_WITH_ARGUMENTS = {
    "settings": "?tab=settings",
    "quarantine_row": f"quarantine/row?id=1&node={PEER_ID}",
    "incident": "history/incidents/aaaaaaaa-1",
    **{name: path for support in FEATURE_SUPPORT for name, path in support.PAGES_WITH_ARGUMENTS.items()},
}
SCENES: dict[str, Scene] = {
    "no-cluster": real_agent.stay_standalone,
    "forming": real_agent.create_cluster,
    "healthy": real_agent.form_pair,
    "dead": real_agent.power_peer_off,
    "failed-over": real_agent.cut_guest_link,
    "quarantine": real_agent.form_pair,
}


@contextmanager
def play(scene: str, socket_path: Path | None = None) -> Iterator[RealAgent]:
    """Yield the agent of a scene. Only what a simulated pair lacks is dictated."""
    with borrow(SCENES[scene], socket_path, has_database=scene != "no-cluster", undoes=True) as agent:
        agent.amend("status", simulated=False)
        agent.dictate(incident=lambda **_id: agent.call("incident"))
        for support in FEATURE_SUPPORT:
            agent.dictate(**support.REPLIES)
        if scene not in ("no-cluster", "forming"):
            agent.amend("status", files=files(make_file_tree_status("synchronised"), role=agent.role))
            agent.dictate(verified=compared())
            DictatedRenewal(agent)
        if scene == "dead":  # for so long that a replacement is advised
            agent.amend("status", alarms=lambda status: [alarm | {"since_s": 754.0} for alarm in status["alarms"]])
        if scene == "quarantine":
            agent.keep(PEER_ID, *map(make_change, (1, 2, 3)))
        yield agent


def list_successes() -> dict[str, object]:
    """Return a reply for each verb that an operator changes something with."""
    successes = {
        **dict.fromkeys(("propose", "confirm_settings", "restore_revision", "revert_settings"), replies.SAVED),
        **dict.fromkeys(("sweep", "sweep_stop"), replies.NOT_SWEPT),
        **dict.fromkeys(("verify", "repair_data"), compared()),
        "create": {**replies.INVITED, "revision": 1},
        "pairing_code": replies.INVITED,
        "replace": {**replies.INVITED, "replaced": "gateway-b"},
        "join_preview": replies.PREVIEWED,
        "join": replies.make_joined(),
        "leave": {"left": True, "peer_informed": True},
        "failover": {"took_ms": 6.2, "to": "gateway-b"},
        "maintenance": lambda on, duration_s=3600, **_force: {"on": on, "left_s": duration_s if on else 0},
        "take_over": lambda by: {"by": by},
        "restart": {"within_s": 15},
        "resolve_conflict": {"revision": 2},
        "discard": {"discarded": 1},
        "reapply": {"made": True, "name": "voucher 1", "changes": 1},
        "aside_delete": replies.make_archive(),
        "file_archive_delete": replies.make_file_archive(),
        "files_sync": {"begun": True},
        "files_allow": {"allowed": 300},
        "pppoe": lambda **wish: wish,
        "notify_test": replies.TESTED,
    }
    return successes | {verb: reply for support in FEATURE_SUPPORT for verb, reply in support.REPLIES.items()}


def pages(app: Flask, prefix: str = "/network/cluster/") -> dict[str, str]:
    """Return the URLs of the extension's pages, by name. Some are fragments or downloads."""
    rules = [rule for rule in app.url_map.iter_rules() if "GET" in (rule.methods or ()) and not rule.arguments]
    paths = [rule.rule.removeprefix(prefix) for rule in rules if rule.rule.startswith(prefix)]
    by_name = {path.replace("/", "-") or "status": path for path in paths if not path.startswith("api/")}
    return {name.replace("_", "-"): prefix + path for name, path in (by_name | _WITH_ARGUMENTS).items()}
