"""Settings as labelled lines, and the differences between two settings. No line holds a password or a token."""

from collections.abc import Collection, Iterator, Sequence
from ipaddress import ip_interface
from typing import NamedTuple

from ..core.i18n.sentence import Sentence, join_sentences
from ..core.settings.interfaces import MAX_ADDRESSES
from ..core.settings.json_form import (
    LinkEndJson,
    NetworkJson,
    NotificationTargetJson,
    PppoeConnectionJson,
    SettingsJson,
    VirtualIPJson,
)
from ..core.settings.model import NUMBERS, STALE_WAIT_S
from ..core.settings.notify import mask_address
from ..errors import RequestRefused
from .api import ConflictingRevision, CurrentSettings, DifferenceList
from .ports import PortsByNode, list_static_addresses

#: Placeholder for a setting that one of the two revisions lacks.
ABSENT = "–"
#: Placeholder for a secret.
HIDDEN = "••••••"
#: Maximum number of differences in one reply of the agent.
MAX_DIFFERENCES = 40
#: Maximum number of removed addresses for which a replacement address is reported.
MAX_MOVES = 20


class Line(NamedTuple):
    """One row of a comparison: a setting's label, and its values in two revisions."""

    label: str
    before: str
    after: str


def describe_settings(settings: SettingsJson) -> dict[str, str]:
    """Return the text of each setting by its label. IP aliases are only counted."""
    return dict(
        (
            *_describe_nodes_and_links(settings),
            *_describe_networks(settings),
            *_describe_pppoe_and_targets(settings),
            *_describe_advanced_settings(settings),
        )
    )


def compare_settings(before: SettingsJson, after: SettingsJson) -> list[Line]:
    """Return the rows of a side-by-side comparison of two versions of the settings. Equal IP aliases are omitted."""
    lines = _build_comparison_rows(describe_settings(before), describe_settings(after))
    return [*lines, *_compare_aliases(before, after), *_compare_webhook_paths(before, after)]


def _compare_aliases(before: SettingsJson, after: SettingsJson) -> Iterator[Line]:
    """Yield a line for each alias that differs. Only those are put into words, because there may be thousands."""
    former, coming = (
        {alias["address"]: (alias["port"], alias.get("note", "")) for alias in settings.get("aliases", [])}
        for settings in (before, after)
    )
    for address in former | coming:
        if former.get(address) != coming.get(address):
            texts = (_join_present_texts(*side[address]) if address in side else ABSENT for side in (former, coming))
            yield Line(Sentence("IP alias %(address)s", address=address), *texts)


def _compare_webhook_paths(before: SettingsJson, after: SettingsJson) -> Iterator[Line]:
    """Yield a line for each webhook whose URL differs only in the part that is not shown."""
    former = {entry["name"]: entry for entry in before.get("notify", [])}
    for entry in after.get("notify", []):
        old = former.get(entry["name"], entry)
        if old["address"] != entry["address"] and mask_address(old) == mask_address(entry):
            yield Line(Sentence("URL path of %(name)s", name=entry["name"]), HIDDEN, Sentence("changed"))


def list_differences(before: SettingsJson, after: SettingsJson) -> list[Line]:
    """Return the settings that differ. A changed password is reported without its value."""
    staying = {line.label: line for line in _describe_staying_addresses(before, after)}
    lines = compare_settings(before, after)
    changed = [staying.get(line.label, line) for line in lines if line.before != line.after]
    changed += _compare_passwords(before.get("pppoe", []), after.get("pppoe", []))
    changed += _compare_passwords(before.get("notify", []), after.get("notify", []))
    return changed


def _describe_staying_addresses(before: SettingsJson, after: SettingsJson) -> Iterator[Line]:
    """Yield a line for the own addresses that leave the settings. They stay on their interface."""
    members = {node["node_id"] for node in after["nodes"]}
    kept = {(entry["port"], node) for entry in after.get("interfaces", []) for node in entry["addresses"]}
    for entry in before.get("interfaces", []):
        for node, addresses in entry["addresses"].items():
            if node in members and (entry["port"], node) not in kept:
                label = _label_own_addresses(before, entry["port"], node)
                stays = Sentence("stays on the interface: %(addresses)s", addresses=", ".join(addresses))
                yield Line(label, Sentence("set by the cluster"), stays)


def _label_own_addresses(settings: SettingsJson, port: str, node_id: str) -> str:
    return Sentence("Own addresses on %(port)s, %(name)s", port=port, name=_get_node_name(settings, node_id))


def _compare_passwords(
    before: Sequence[PppoeConnectionJson | NotificationTargetJson],
    after: Sequence[PppoeConnectionJson | NotificationTargetJson],
) -> Iterator[Line]:
    former = {entry["name"]: entry.get("password") for entry in before}
    for entry in after:
        if entry["name"] in former and former[entry["name"]] != entry.get("password"):
            yield Line(Sentence("Password of %(name)s", name=entry["name"]), HIDDEN, Sentence("changed"))


def summarise_differences(before: SettingsJson, after: SettingsJson) -> DifferenceList:
    """Return the differences for a reply of the agent: a bounded list, and the number of omitted differences."""
    changed = list_differences(before, after)
    return {
        "differences": [
            {"label": line.label, "before": line.before, "after": line.after} for line in changed[:MAX_DIFFERENCES]
        ],
        "more_differences": max(0, len(changed) - MAX_DIFFERENCES),
    }


def map_removed_to_new_addresses(
    before: SettingsJson, after: SettingsJson, first: Collection[str] = ()
) -> dict[str, str]:
    """Map each removed address to the address that replaces it. Both are without a prefix length.

    :param first: addresses that are always included, even if the result is truncated.
    """
    former = _map_addresses_to_locations(before)
    coming = _map_addresses_to_locations(after)
    places = set(coming.values())
    # An own address that is dropped from the settings stays on its interface.
    removed = [
        address
        for address, place in former.items()
        if address not in coming and (place.kind != "own" or place in places)
    ]
    removed.sort(key=lambda address: address not in first)
    return {
        address: _find_replacement_address(address, former[address], former, coming) for address in removed[:MAX_MOVES]
    }


def add_replaced_addresses(before: SettingsJson, after: SettingsJson, ports: PortsByNode) -> SettingsJson:
    """Return the settings for a rollback: ``before``, plus the unmanaged own addresses that ``after`` replaces.

    Without these addresses, a rollback would leave the new addresses on their interfaces.

    :param ports: the network interfaces by node id, as far as they are known.
    """
    entries = {entry["port"]: entry for entry in before.get("interfaces", [])}
    for new in after.get("interfaces", []):
        configured = entries[new["port"]]["addresses"] if new["port"] in entries else {}
        present = {
            node: list(list_static_addresses(port)[:MAX_ADDRESSES])
            for node in new["addresses"].keys() - configured.keys()
            for port in ports.get(node, ())
            if port["name"] == new["port"]
        }
        if replaced := {node: own for node, own in present.items() if own and {*own} != {*new["addresses"][node]}}:
            both = configured | replaced
            subnets = {frozenset(ip_interface(address).network for address in own) for own in both.values()}
            entries[new["port"]] = {"port": new["port"], "addresses": both, "apart": len(subnets) > 1}
    return {**before, "interfaces": list(entries.values())}


def get_conflict_revisions(current: CurrentSettings) -> tuple[ConflictingRevision, ConflictingRevision]:
    """Return the two revisions of a conflict, in the order ``mine``, ``theirs``.

    :raises RequestRefused: there is no conflict.
    """
    conflict = current["conflict"]
    if conflict is None or current["settings"] is None:
        raise RequestRefused(Sentence("There is nothing to choose: both gateways have the same settings."))
    applied: ConflictingRevision = {
        "revision": current["revision"],
        "author": current["author"],
        "changed_at": current["changed_at"],
        "settings": current["settings"],
        "mine": not conflict["mine"],
    }
    return (conflict, applied) if conflict["mine"] else (applied, conflict)


class _AddressLocation(NamedTuple):
    kind: str
    port: str
    node: str = ""


def _map_addresses_to_locations(settings: SettingsJson) -> dict[str, _AddressLocation]:
    """Return the addresses that the settings give the gateways; the virtual IPs come first."""
    places = [(entry["address"], _AddressLocation("virtual", entry["port"])) for entry in settings["virtual_ips"]]
    places += [
        (address, _AddressLocation("own", entry["port"], node))
        for entry in settings.get("interfaces", [])
        for node, addresses in entry["addresses"].items()
        for address in addresses
    ]
    places += [
        (entry["address"], _AddressLocation("networks", entry["port"])) for entry in settings.get("networks", [])
    ]
    places += [(entry["address"], _AddressLocation("aliases", entry["port"])) for entry in settings.get("aliases", [])]
    return {str(ip_interface(address).ip): place for address, place in places}


def _find_replacement_address(
    address: str, place: _AddressLocation, former: dict[str, _AddressLocation], coming: dict[str, _AddressLocation]
) -> str:
    def rank_candidate(other: str) -> tuple[bool, ...]:
        candidate = coming[other]
        replaces = other not in former and coming[other].kind == place.kind
        return (
            candidate.node in ("", place.node),
            (":" in other) == (":" in address),
            replaces and candidate == place,
            candidate == place and place.kind == "own",
            candidate.port == place.port,
            replaces,
        )

    return max(coming, key=rank_candidate, default="")


def _build_comparison_rows(left: dict[str, str], right: dict[str, str]) -> list[Line]:
    return [Line(label, left.get(label, ABSENT), right.get(label, ABSENT)) for label in {**left, **right}]


def _join_present_texts(*parts: object) -> str:
    """Join the parts that are strings, so that a caller can omit a part with ``condition and text``."""
    return join_sentences([part for part in parts if part and isinstance(part, str)], ", ")


def _describe_address(entry: VirtualIPJson | LinkEndJson | NetworkJson) -> str:
    return Sentence("%(address)s on %(port)s", address=entry["address"], port=entry["port"])


def _get_node_name(settings: SettingsJson, node_id: str) -> str:
    names = (node["name"] for node in settings["nodes"] if node["node_id"] == node_id)
    return next(names, "") or Sentence("this gateway")


def _describe_nodes_and_links(settings: SettingsJson) -> Iterator[tuple[str, str]]:
    yield Sentence("Gateways"), ", ".join(node["name"] for node in settings["nodes"])
    for number, vip in enumerate(settings["virtual_ips"], 1):
        yield (
            Sentence("Virtual IP %(n)s", n=number),
            _join_present_texts(
                _describe_address(vip),
                vip.get("off_subnet") and Sentence("outside the interface's subnet"),
                vip.get("virtual_mac") and Sentence("virtual MAC"),
            ),
        )
    for link in settings["links"]:
        for node_id, end in link["ends"].items():
            name = _get_node_name(settings, node_id)
            yield (
                {
                    "sync": Sentence("Sync link, %(name)s", name=name),
                    "backup": Sentence("Backup link, %(name)s", name=name),
                    "service": Sentence("Guest network, %(name)s", name=name),
                }[link["kind"]],
                _describe_address(end),
            )
    for entry in settings.get("interfaces", []):
        for node_id, addresses in entry["addresses"].items():
            yield (
                _label_own_addresses(settings, entry["port"], node_id),
                _join_present_texts(", ".join(addresses), entry.get("apart") and Sentence("the subnets may differ")),
            )


def _describe_networks(settings: SettingsJson) -> Iterator[tuple[str, str]]:
    for network in settings.get("networks", []):
        yield (
            Sentence("Network %(name)s", name=network["address"]),
            _join_present_texts(
                network.get("name"),
                _describe_address(network),
                network.get("advertise") and Sentence("router advertisements: %(mode)s", mode=network["advertise"]),
                network.get("dns") and f"DNS {network['dns']}",
            ),
        )
    if aliases := settings.get("aliases"):
        yield Sentence("IP aliases"), str(len(aliases))
    for route in settings.get("routes", []):
        yield (
            Sentence("Route to %(network)s", network=route["destination"]),
            _join_present_texts(Sentence("via %(router)s", router=route["via"]), route.get("port")),
        )


def _describe_pppoe_and_targets(settings: SettingsJson) -> Iterator[tuple[str, str]]:
    for entry in settings.get("pppoe", []):
        yield (
            Sentence("PPPoE %(name)s", name=entry["name"]),
            _join_present_texts(
                Sentence("%(user)s on %(port)s", user=entry["user"], port=entry["port"]),
                entry["service"] and Sentence("service %(name)s", name=entry["service"]),
                entry["concentrator"] and Sentence("access concentrator %(name)s", name=entry["concentrator"]),
                f"MTU {entry['mtu']}",
                entry["default_route"] and Sentence("default route"),
                not entry["enabled"] and Sentence("disabled"),
            ),
        )
    for target in settings.get("notify", []):
        mail = target["kind"] == "mail"
        yield (
            Sentence("Notification %(name)s", name=target["name"]),
            _join_present_texts(
                mask_address(target),
                mail and target["security"],
                target["user"] and Sentence("user %(name)s", name=target["user"]),
                target["sender"] and Sentence("from %(address)s", address=target["sender"]),
                target["recipients"] and Sentence("to %(addresses)s", addresses=", ".join(target["recipients"])),
                target["fingerprint"] and Sentence("certificate %(fingerprint)s", fingerprint=target["fingerprint"]),
                Sentence("lowest severity: %(severity)s", severity=target["least"]),
                Sentence("at most every %(n)s min", n=target["repeat_min"]),
                target["remind_h"] and Sentence("reminder every %(n)s h", n=target["remind_h"]),
                not target["enabled"] and Sentence("disabled"),
            ),
        )


def _describe_advanced_settings(settings: SettingsJson) -> Iterator[tuple[str, str]]:
    advanced = settings["advanced"]
    none = Sentence("none")
    wait_s = advanced.get("stale_wait_s", STALE_WAIT_S.default)
    preferred = advanced.get("preferred")
    for name, number in NUMBERS.items():
        if name not in ("stale_wait_s", "preferred_delay_min"):  # These have their own wording below.
            yield number.label, number.format(advanced.get(name, number.limits.default))
    yield (
        NUMBERS["stale_wait_s"].label,
        (Sentence("until an operator takes over") if wait_s is None else _format_duration(wait_s) if wait_s else none),
    )
    yield Sentence("Reference addresses"), ", ".join(advanced["references"]) or none
    yield (
        Sentence("Preferred gateway"),
        none
        if not preferred
        else Sentence(
            "%(name)s, after %(n)s min", name=_get_node_name(settings, preferred), n=advanced["preferred_delay_min"]
        ),
    )


def _format_duration(seconds: int) -> str:
    units = (3600, "h"), (60, "min"), (1, "s")
    return next(f"{seconds // size} {unit}" for size, unit in units if not seconds % size)
