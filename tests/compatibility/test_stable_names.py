"""The manual's table of stable names has exactly the Python names that the manual and the sample firmware show."""

import inspect
import pkgutil
import re
from collections.abc import Iterator

import pytest

import flask_hsmx_cluster
from flask_hsmx_cluster import testing
from tests.manual.pages import DOCS, REPOSITORY

from .surface import read_stable_names

PAGES = [REPOSITORY / "README.md", *DOCS.rglob("*.md")]
#: The rest of the sample app is the lab and its demo, which are no example for a host.
SAMPLE = [path for folder in ("firmware", "portal") for path in (REPOSITORY / "sample_app" / folder).rglob("*.py")]


def find_names(text: str) -> Iterator[str]:
    """Yield the package's names that a text imports, spells out, or takes from a module that it has imported."""
    paths = re.findall(r"\bflask_hsmx_cluster(?:\.\w+)+", text)
    for module, names in re.findall(r"from (flask_hsmx_cluster[\w.]*) import (\([^)]+\)|.+)", text):
        for name, alias in re.findall(r"(\w+)(?: as (\w+))?", re.sub("#.*", "", names)):
            paths.append(f"{module}.{name}")
            members = re.findall(rf"(?<![\w./]){alias or name}\.(?!md\b)(\w+)", text)
            paths += [f"{module}.{name}.{member}" for member in members]
    for path in paths:
        parts = path.split(".")
        prefixes = (".".join(parts[:length]) for length in range(2, len(parts) + 1))
        if name := next((each for each in prefixes if not inspect.ismodule(pkgutil.resolve_name(each))), None):
            yield name


def list_names_of_the_reference() -> Iterator[str]:
    for module in (flask_hsmx_cluster, testing):
        yield from (f"{module.__name__}.{name}" for name in module.__all__)
    for signal in re.findall(r"^\| `(\w+)`", (DOCS / "reference/signals.md").read_text(), re.MULTILINE):
        yield f"flask_hsmx_cluster.signals.{signal}"
    for fixture in re.findall(r"### (\w+)", (DOCS / "reference/python.md").read_text().partition("## Fixtures")[2]):
        yield f"flask_hsmx_cluster.testing.fixtures.{fixture}"


def test_the_stable_names_are_those_that_the_manual_or_the_sample_firmware_shows() -> None:
    shown = {name for path in PAGES + SAMPLE for name in find_names(path.read_text())}
    assert read_stable_names() == shown | set(list_names_of_the_reference())


def test_each_stable_name_exists_and_is_no_module() -> None:
    assert not [name for name in read_stable_names() if inspect.ismodule(pkgutil.resolve_name(name))]


@pytest.mark.parametrize(
    "text, names",
    [
        (
            "from flask_hsmx_cluster.config import (\n    Config,  # checked\n    ConfigVars as Keys,\n)",
            {"Config", "ConfigVars"},
        ),
        ("from flask_hsmx_cluster import config as keys\nkeys.Config.load({})", {"Config"}),
        ("Call `flask_hsmx_cluster.config.Config.load`.", {"Config"}),
    ],
)
def test_a_name_is_found_however_it_is_shown(text: str, names: set[str]) -> None:
    assert set(find_names(text)) == {f"flask_hsmx_cluster.config.{name}" for name in names}
