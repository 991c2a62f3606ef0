"""Goes over all settings, and names what a new one still lacks. See *Adding a setting* in the package's guide."""

from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, fields, is_dataclass, replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, ip_interface
from pathlib import Path
from typing import Any

from flask import Flask

from flask_hsmx_cluster.cli import cluster
from flask_hsmx_cluster.core.settings.json_form import SettingsJson
from flask_hsmx_cluster.core.settings.model import NUMBERS, Advanced, Settings, from_dict, to_dict
from flask_hsmx_cluster.core.settings.revisions import Revision
from flask_hsmx_cluster.core.store.store import NodeStore
from flask_hsmx_cluster.core.values import list_paths, read
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.network.web import AliasForm, NetworkForm, RouteForm
from flask_hsmx_cluster.notify.web import MailForm, SyslogForm, WebhookForm
from flask_hsmx_cluster.pppoe.web import PPPoEForm
from flask_hsmx_cluster.settings.cli import apply_key_value_edit
from flask_hsmx_cluster.settings.differences import list_differences
from flask_hsmx_cluster.settings.forms import InterfaceForm, SettingsForm, build_form_data
from flask_hsmx_cluster.version import PROTOCOL
from tests.compatibility.releases import read_interfaces
from tests.compatibility.surface import KEY, OWN, PEER, WHEN, make_example_settings

from .conftest import PREFIX
from .real_agent import RealAgent

#: A value for each setting that would not accept a made-up one.
VALUES = {
    "interfaces[].port": "eth0",
    "advanced.preferred": PEER,
    "links[].kind": "backup",
    "networks[].advertise": "dhcp",
}
#: Nobody enters these.
IDS = {"cluster_id", "nodes[].node_id"}
#: The forms of the lists that ``SettingsForm.to_settings`` leaves out.
ENTRY_FORMS = {
    "networks": [NetworkForm],
    "aliases": [AliasForm],
    "routes": [RouteForm],
    "pppoe": [PPPoEForm],
    "interfaces": [InterfaceForm],
    "notify": [MailForm, WebhookForm, SyslogForm],
}
#: The form fields that are not named like their setting. A target's kind is chosen with its form.
FIELD_NAMES = {"advanced.stale_wait_s": "stale_wait", "interfaces[].addresses": "mine", "notify[].kind": None}

RELEASED_NAMES = set(read_interfaces())
RELEASED_PROTOCOL = max(int(name.split()[1]) for name in RELEASED_NAMES if name.startswith("protocol "))


@dataclass(frozen=True)
class Change:
    """Two settings that differ only in the one at ``path``, such as ``pppoe[].mtu``."""

    path: str
    before: Settings
    after: Settings

    @property
    def name(self) -> str:
        return self.path.rpartition(".")[2]

    @property
    def is_advanced(self) -> bool:
        return self.path.startswith("advanced.")

    @property
    def is_released(self) -> bool:
        return f"REST Settings.{self.path}".replace("Settings.links[].ends", "LinkEnd") in RELEASED_NAMES

    def is_in(self, data: SettingsJson) -> bool:
        return self.path in {path.replace(f".{OWN}", "") for path in list_paths(data)}


def test_nothing_was_forgotten_for_any_setting(app: Flask, paired: RealAgent, tmp_path: Path) -> None:
    page = app.test_client().get(PREFIX + "/?tab=settings").text
    changes = change_each_setting()
    assert {"advanced.preferred_delay_min", "links[].ends.port", "pppoe[].mtu"} <= changes.keys()
    with app.test_request_context(), closing(NodeStore(tmp_path / "node.sqlite")) as store:
        forgotten = [
            f"{path}: {omission}"
            for path, change in changes.items()
            for omission in find_omissions(change, store, page)
        ]
    assert not forgotten, "\n".join(["Still to do:", *forgotten])


def find_omissions(change: Change | None, store: NodeStore, page: str) -> Iterator[str]:
    if change is None:
        yield "example: give it a value in this test's VALUES, or in a new example of tests/compatibility/surface.py"
        return
    if change.is_advanced and type(getattr(Advanced(), change.name)) is int and change.name not in NUMBERS:
        yield "range and unit: add it to NUMBERS in core/settings/model.py"
    if change.is_advanced and f":param {change.name}:" not in Advanced.__doc__:
        yield "manual: describe it in the docstring of Advanced"
    if not any(change.is_in(read(SettingsJson, to_dict(each))) for each in (change.before, change.after)):
        yield "JSON: add its key in core/settings/json_form.py"
    if not is_stored(change, store):
        yield "storage: the node store loses it. Its type must be one that core/values.py writes and reads"
    if not is_in_form(change):
        yield "form: no field shows and saves it. See settings/forms.py, or the web.py of its list"
    if change.is_advanced and f'name="{FIELD_NAMES.get(change.path, change.name)}"' not in page:
        yield "page: show its field in settings/templates/hsmx_cluster/_settings_fields.html"
    if change.is_advanced and not is_set_by_command(change):
        yield "--set: accept it in apply_key_value_edit of settings/cli.py, and name it in the option's help"
    if not list_differences(to_dict(change.before), to_dict(change.after)):
        yield "review: describe it in settings/differences.py"
    if not change.is_released:
        if change.is_in(to_dict(make_example_settings()["with everything"])):
            yield "signature: mark it OMIT_DEFAULT, or the settings that a release has signed become invalid"
        if not RELEASED_PROTOCOL < max(change.before.protocol, change.after.protocol) <= PROTOCOL:
            yield (
                f"protocol: an older peer cannot read it. Require {RELEASED_PROTOCOL + 1} in NUMBERS or in "
                "Settings.protocol, and raise PROTOCOL in version.py to that"
            )


def is_stored(change: Change, store: NodeStore) -> bool:
    revision = Revision(1, "", "", OWN, "gateway-a", WHEN, change.after).signed(KEY)
    with suppress(ClusterError), store.file.session() as session:
        store.revisions.add(session, revision)
        return store.revisions.read(session, revision.digest) == revision
    return False


def is_in_form(change: Change) -> bool:
    if forms := ENTRY_FORMS.get(change.path.partition("[")[0]):
        name = FIELD_NAMES.get(change.path, change.name)
        return name is None or any(hasattr(form, name) for form in forms)
    data = to_dict(change.after)
    form = SettingsForm(formdata=None, data=build_form_data(data, OWN, 1))
    form.offer([], own_id=OWN, peer_id=PEER)
    return from_dict(to_dict(change.before) | form.to_settings(data["cluster_id"], data["nodes"])) == change.after


def is_set_by_command(change: Change) -> bool:
    """Type the value as an operator would: a gateway by its name, a list with commas, a switch as true or false."""
    value = getattr(change.after.advanced, change.name)
    text = ",".join(map(str, value)) if isinstance(value, tuple) else change.after.node_names.get(value, str(value))
    data = to_dict(change.before)
    with suppress(ClusterError):
        apply_key_value_edit(data, f"{change.name}={text.lower() if isinstance(value, bool) else text}")
    option = next(option for option in cluster.commands["settings"].params if "--set" in option.opts)
    return from_dict(data) == change.after and change.name in option.help


def change_each_setting() -> dict[str, Change | None]:
    """Change each setting in the first example in which that has an effect. None means that there is none."""
    changes: dict[str, Change | None] = {}
    for before in make_example_settings().values():
        for path, after in vary(before):
            if path not in IDS and changes.get(path) is None:
                changes[path] = Change(path, before, after) if to_dict(after) != to_dict(before) else None
    return {path: change for path, change in changes.items() if not any(f"{path}[]" in other for other in changes)}


def vary(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the path of each setting within a value, and a copy of the value in which that setting is changed."""
    if is_dataclass(value):
        for field in fields(value):
            for inner, changed in vary(getattr(value, field.name), f"{path}.{field.name}".lstrip(".")):
                yield inner, replace(value, **{field.name: changed})
    elif isinstance(value, Mapping) and value:
        for key, item in value.items():
            yield from ((inner, {**value, key: changed}) for inner, changed in vary(item, path))
    elif isinstance(value, tuple) and value:
        for at, item in enumerate(value):
            for inner, changed in vary(item, f"{path}[]" if is_dataclass(item) else path):
                yield inner, (*value[:at], changed, *value[at + 1 :])
    else:
        yield path, VALUES.get(path, make_up_another(value))


def make_up_another(value: Any) -> Any:
    match value:
        case bool():
            return not value
        case str():
            return value + "x"
        case IPv4Interface():
            return ip_interface((value.ip + 4, value.network.prefixlen))
        case IPv4Network():
            return value.supernet()
        case int() | float() | IPv4Address() | IPv6Address():
            return value + 1
    return value
