"""Nothing of the last release is gone or has changed: public names, and bytes that two versions compute alike."""

import dataclasses
import json
import re
from collections.abc import Mapping
from dataclasses import replace

import pytest

from flask_hsmx_cluster.core.settings.revisions import Revision, RevisionRefused

from .releases import read_interfaces
from .surface import KEY, describe_public_interface, make_example_settings, read_stable_names

RELEASED = read_interfaces()
#: The last release's entries that are gone on purpose, each with the reason why no site misses it.
WITHDRAWN: dict[str, str] = {
    f"flask_hsmx_cluster.HSMXCluster.agent_config({entry}": "Neither the manual nor the sample firmware shows it."
    for entry in (") needs", "self)")
}
#: Interface entries whose value is English prose. They must exist, but may be reworded.
PROSE = {"flask_hsmx_cluster.errors.Replaced(message)", "flask_hsmx_cluster.errors.Replaced(remedy)", "webhook.text"}
#: The explanation in a rule for a table is prose, too.
WHY = re.compile(r"""why=('[^']*'|"[^"]*")""")


@pytest.fixture(scope="module")
def present() -> dict[str, str]:
    return describe_public_interface(read_stable_names())


def is_compatible(name: str, before: str, now: str | None) -> bool:
    """Return whether an interface is backward compatible. It may require less of callers, never more."""
    if now is not None and name.endswith(" needs"):
        return set(now.split(", ")) <= {*before.split(", "), ""}
    if now is not None and name in PROSE:
        return re.split("['\"]", now)[0] == re.split("['\"]", before)[0]  # an argument keeps its position
    if now is not None and name.startswith("REST ") and before == "any":
        return True  # a schema may become more specific
    if now is not None and re.fullmatch("settings .+ protocol", name):
        return f"protocol {now}" in RELEASED  # the last release must be able to take these settings
    before = WHY.sub("why", before)
    now = now and WHY.sub("why", now)
    return now in (before, before.removesuffix(" required")) or str(now).startswith(f"{before} = ")


def test_the_released_interfaces_are_unchanged(present: dict[str, str]) -> None:
    lost = [
        f"{name}\n    was  {before[:300]}\n    now  {present.get(name, 'gone')[:300]}"
        for name, before in RELEASED.items()
        if name not in WITHDRAWN and not is_compatible(name, before, present.get(name))
    ]
    assert not lost, "The last release promised this:\n" + "\n".join(lost)
    assert WITHDRAWN.keys() <= RELEASED.keys() - present.keys()


def test_the_last_release_reads_what_this_one_stores(present: dict[str, str]) -> None:
    """A released table gets no new column. A setting needs none, and other data goes into an optional table."""
    tables = {name.partition(".")[0] for name in RELEASED if name.startswith("stored ")}
    assert not [name for name in present if name.partition(".")[0] in tables and name not in RELEASED]


def test_settings_signed_by_a_release_stay_valid_and_unchanged() -> None:
    """Each release signs the examples as the one before it did, so the last record stands for all of them."""
    signed = [json.loads(line) for name, line in RELEASED.items() if re.fullmatch("settings .+ signed", name)]
    assert len(signed) >= 3
    for revision_json in signed:
        revision = Revision.from_dict(revision_json)
        revision.verify([KEY])
        assert revision.to_dict() == revision_json
        with pytest.raises(RevisionRefused):
            replace(revision, number=revision.number + 1).verify([KEY])


def test_signed_settings_fixture_covers_every_kind_of_value() -> None:
    """Append an example with each new setting to ``make_example_settings``: a release fixes its signed form."""
    values_by_field: dict[str, list[object]] = {}
    for settings in make_example_settings().values():
        collect_values(settings, values_by_field)
    assert not [name for name, values in values_by_field.items() if all(value in ("", (), None) for value in values)]
    assert not [
        name for name, values in values_by_field.items() if isinstance(values[0], bool) and len(set(values)) < 2
    ]


def collect_values(value: object, values_by_field: dict[str, list[object]]) -> None:
    """Note each value by its class and field."""
    if dataclasses.is_dataclass(value):
        for field in dataclasses.fields(value):
            inner = getattr(value, field.name)
            values_by_field.setdefault(f"{type(value).__name__}.{field.name}", []).append(inner)
            collect_values(inner, values_by_field)
    elif isinstance(value, Mapping | tuple):
        for inner in value.values() if isinstance(value, Mapping) else value:
            collect_values(inner, values_by_field)


@pytest.mark.parametrize(
    "name, before, now, kept",
    [
        ("f() needs", "a, b", "a", True),
        ("f() needs", "a", "a, b", False),
        ("f() needs", "", "a", False),
        ("f(a)", "0", "0 = None", True),
        ("f(a)", "0 = 1", "0 = 2", False),
        ("f(a)", "0", "1", False),
        ("flask cluster x --y", "text required", "text", True),
        ("flask cluster x --y", "text", "text required", False),
        ("settings digest", "ab", "ac", False),
        ("settings plain protocol", "1", "2", True),
        ("settings plain protocol", "1", "999", False),
        ("route /role", "role", None, False),
    ],
)
def test_relaxed_requirement_counts_as_a_compatible_change(name: str, before: str, now: str | None, kept: bool) -> None:
    assert is_compatible(name, before, now) is kept
