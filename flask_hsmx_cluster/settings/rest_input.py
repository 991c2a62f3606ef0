"""Settings that a person wrote as JSON: normalises addresses and times, and sorts out unknown keys.

:func:`.model.from_dict` stays strict, because it also reads what is signed and what the other gateway sends.
Values that it accepts are not changed here, and values of the wrong shape are left for it to refuse.
"""

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import is_dataclass
from difflib import SequenceMatcher
from functools import cache, lru_cache, partial
from ipaddress import ip_address, ip_network
from itertools import islice
from typing import Any, get_args, get_origin, get_type_hints

from ..core import values
from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.settings.model import NUMBERS
from ..core.settings.networks import MAX_ALIASES
from ..errors import ChecksFailed, Finding
from . import fields, parsing

_read_interface: Callable[[str], object] = partial(values.read, values.Interface)
#: The paths of addresses in the settings, each with a strict and a lenient parser. ``*`` matches every list entry.
_ADDRESSES: dict[str, tuple[Callable[[str], object], Callable[[str], object]]] = {
    "interfaces.*.addresses.*.*": (_read_interface, fields.parse_address_with_prefix),
    "routes.*.destination": (ip_network, fields.parse_network),
    "routes.*.via": (ip_address, fields.parse_router),
    "networks.*.dns": (ip_address, fields.parse_address_without_prefix),
    "advanced.references.*": (ip_address, fields.parse_address_without_prefix),
}
#: Paths of the entries whose port has the same name on both gateways, so its spelling can be corrected locally.
_SHARED_PORT_ENTRIES = ("virtual_ips.*", "networks.*", "aliases.*", "routes.*")
#: Maximum number of misspelt keys to report: the same mistake may be in each row of a long list.
MAX_MISSPELT_KEYS = 10
#: Maximum number of ignored keys that a reply lists.
MAX_IGNORED = 100
#: A key longer than this is never treated as a misspelt field name.
MAX_KEY_LENGTH = 60
_SHORT_WORD_LENGTH = 4
_TIME_UNITS = ("ms", "s", "sec", "secs", "seconds", "min", "mins", "minutes", "h", "hours")
_ROW_NUMBER = re.compile(r"\.[0-9]{1,9}(?=\.|$)")
_type_hints = cache(get_type_hints)


def normalise_settings(settings: object, list_ports: Callable[[], Collection[str]]) -> None:
    """Convert the addresses, port names and durations in the settings to their standard form, in place.

    :param list_ports: a function that returns this gateway's port names. It is called only if a name has capital
        letters.
    :raises ChecksFailed: names the field that is not understood.
    """
    if isinstance(settings, dict) and isinstance(settings.get("aliases"), list):
        with _report_errors_for_field("aliases"):
            settings["aliases"] = list(islice(_expand_address_ranges(settings["aliases"]), MAX_ALIASES + 1))
    list_ports = cache(list_ports)
    for pattern in _SHARED_PORT_ENTRIES:
        _normalise_addresses_and_ports(settings, pattern, list_ports)
    _normalise_addresses_and_ports(settings, "links.*.ends.*")
    for pattern, (parse_strictly, parse_leniently) in _ADDRESSES.items():
        for holder, key, path in _find_strings_at_path(settings, pattern):
            with _report_errors_for_field(path):
                if not _can_parse(parse_strictly, holder[key]):
                    holder[key] = str(parse_leniently(holder[key]))
    for holder, key, _path in (
        *_find_strings_at_path(settings, "*.*.name"),
        *_find_strings_at_path(settings, "*.*.note"),
    ):
        holder[key] = holder[key].replace("\N{NO-BREAK SPACE}", " ")  # nobody could find it in a pasted text
    for holder, key, path in _find_strings_at_path(settings, "advanced.*"):
        with _report_errors_for_field(path):
            if key in NUMBERS:
                holder[key] = parsing.parse_number(key, holder[key])


def normalise_ends(ends: object) -> None:
    """Convert a gateway's link addresses to their standard form, in place. Invalid input raises ``ChecksFailed``."""
    _normalise_addresses_and_ports({"ends": ends}, "ends.*")


def normalise_duration(name: str, value: object) -> object:
    """Return an argument such as ``"5min"`` in seconds. A number without a unit must be a JSON number."""
    if not isinstance(value, str) or value.strip().isdecimal():
        return value
    with _report_errors_for_field(name):
        return parsing.parse_time(value, "s")


@contextmanager
def _report_errors_for_field(path: str) -> Iterator[None]:
    """Turn a ``ValueError`` into a finding about a field."""
    try:
        yield
    except ValueError as error:
        path = path[:120]
        raise ChecksFailed([Finding("malformed", f"{path}: {error}", _("Correct it, and try again."), path)]) from None


def _normalise_addresses_and_ports(
    data: object, pattern: str, list_ports: Callable[[], Collection[str]] = tuple
) -> None:
    """Normalise ``address`` and ``port`` of the entries at a path, in place."""
    for entry, _key, path in _find_strings_at_path(data, f"{pattern}.address"):
        with _report_errors_for_field(path):
            if not _can_parse(_read_interface, entry["address"]):
                _normalise_address(entry, needs_prefix="aliases" not in pattern)
    for entry, _key, path in _find_strings_at_path(data, f"{pattern}.port"):
        name = entry["port"]
        with _report_errors_for_field(path):
            entry["port"] = parsing.resolve_port_name(name, list_ports() if name != name.lower() else ())


def _expand_address_ranges(aliases: list[Any]) -> Iterator[Any]:
    """Expand each entry with an address range into one entry per address. Other entries are yielded unchanged."""
    for entry in aliases:
        parsed = None
        if (
            isinstance(entry, dict)
            and isinstance(text := entry.get("address"), str)
            and not _can_parse(_read_interface, text)
        ):
            with suppress(ValueError):  # an invalid address is reported later, with its field
                parsed = parsing.parse_address(text)
        if parsed is None or parsed.first == parsed.last:
            yield entry
        else:
            port = f"@{parsed.port}" if parsed.port else ""
            yield from ({**entry, "address": f"{host}{port}"} for host in fields.validate_host_addresses(parsed))


def _normalise_address(entry: dict[str, Any], *, needs_prefix: bool) -> None:
    parsed = parsing.parse_single_address(entry["address"])
    separate_port = entry.get("port", "")
    entry["address"] = str(
        fields.require_prefix_length(parsed) if needs_prefix else fields.validate_host_addresses(parsed)[0]
    )
    if parsed.port and isinstance(separate_port, str):
        entry["port"] = parsing.resolve_address_port(parsed, separate_port)


def _can_parse(read: Callable[[str], object], text: str) -> bool:
    with suppress(ValueError):
        read(text)
        return True
    return False


def _find_strings_at_path(holder: Any, path: str, prefix: str = "") -> Iterator[tuple[Any, Any, str]]:
    """Yield container, key and full path of each string at a path."""
    if not isinstance(holder, dict | list) or len(holder) > MAX_ALIASES:
        return
    step, _dot, remainder = path.partition(".")
    for key in list(holder) if isinstance(holder, dict) else range(len(holder)):
        if step in ("*", key):
            if remainder:
                yield from _find_strings_at_path(holder[key], remainder, f"{prefix}{key}.")
            elif isinstance(holder[key], str):
                yield holder, key, f"{prefix}{key}"


def drop_custom_keys(data: object, kind: Any, name: str) -> list[str]:
    """Remove the custom keys that a client has added, at any depth, and return their paths. Values are not checked.

    :param kind: the data's type, such as ``Settings``.
    :param name: the data's key in the request.
    :raises ChecksFailed: a key looks like a misspelt field name. Such a key is not dropped: ignoring ``alias``, for
        example, would delete all ``aliases``.
    """
    findings: list[Finding] = []
    dropped: dict[str, None] = {}
    for holder, known, path in _find_dataclass_objects(data, kind, name):
        for key in [key for key in holder if key not in known]:
            if intended := next((field for field in known if _is_misspelt_field_name(key, field, holder)), None):
                text = Sentence("There is no key %(key)s in %(path)s.", key=f"{key!r:.60}", path=path)
                findings.append(Finding("malformed", text, Sentence("Did you mean %(near)s?", near=repr(intended))))
                if len(findings) == MAX_MISSPELT_KEYS:
                    raise ChecksFailed(findings)
            else:
                dropped[f"{_ROW_NUMBER.sub('.*', path)}.{key:.60}"] = None
                del holder[key]
    if findings:
        raise ChecksFailed(findings)
    return list(islice(dropped, MAX_IGNORED))


def _find_dataclass_objects(
    data: object, kind: Any, path: str
) -> Iterator[tuple[dict[str, Any], Collection[str], str]]:
    """Yield each JSON object that represents a dataclass, with the dataclass's field names and the object's path."""
    if isinstance(data, list) and get_origin(kind) is tuple:
        for number, row in enumerate(data):
            yield from _find_dataclass_objects(row, get_args(kind)[0], f"{path}.{number}")
    elif isinstance(data, dict) and get_origin(kind) is Mapping:
        for key, value in data.items():
            yield from _find_dataclass_objects(value, get_args(kind)[1], f"{path}.{key:.60}")
    elif isinstance(data, dict) and isinstance(kind, type) and is_dataclass(kind):
        known = _type_hints(kind)
        yield data, known, path
        for key, hint in known.items():
            yield from _find_dataclass_objects(data.get(key), hint, f"{path}.{key}")


def _is_misspelt_field_name(key: str, field: str, holder: Mapping[str, Any]) -> bool:
    """Return whether an unknown key looks like a misspelt field name. The match is looser if the field is missing."""
    if len(key) > MAX_KEY_LENGTH or not key[:1].isalnum():  # keys such as _name and $schema are always custom
        return False
    missing = field not in holder
    # This catches a prefixed key, such as ip_aliases instead of aliases.
    if missing and key.endswith(f"_{field}") and isinstance(holder[key], list):
        return True
    typed = _reduce_key_to_stem(key)
    wanted = _reduce_key_to_stem(field)
    if abs(len(typed) - len(wanted)) > 1:
        return False
    if sorted(typed) == sorted(wanted):
        return True
    matcher = SequenceMatcher(None, typed, wanted)
    wrong_letters = max(len(typed), len(wanted)) - sum(block.size for block in matcher.get_matching_blocks())
    if len(wanted) <= _SHORT_WORD_LENGTH:  # Unrelated short words often differ by one letter, such as notes and nodes.
        return wrong_letters == 1 and (missing or len(typed) != len(wanted))
    return wrong_letters <= (2 if missing and len(wanted) > 2 * _SHORT_WORD_LENGTH else 1)


@lru_cache(maxsize=256)
def _reduce_key_to_stem(key: str) -> str:
    """Reduce a key to its stem: lower case, without separators, time unit suffix or plural ending."""
    words = re.split("[ _-]+", re.sub("(?<=[a-z])(?=[A-Z])", "_", key).lower())
    if len(words) > 1 and words[-1] in _TIME_UNITS:
        words.pop()
    return re.sub("(?<=...)s+(es)?$", "", "".join(words))
