"""The generated reference is current, and the names that the manual uses exist."""

import re
from pathlib import Path

import pytest

from flask_hsmx_cluster import features
from flask_hsmx_cluster.config import ConfigVars
from flask_hsmx_cluster.core.health.alarm_kinds import KINDS
from flask_hsmx_cluster.files.config import allows_daemon

from .pages import DOCS, PACKAGE, PAGES, name
from .reference import COMMAND, GENERATED, find_calls, read_requirements

HOOK_VARIABLES = {f"HSMX_CLUSTER_{word}" for word in ("STEP", "ROLE", "REASON", "TERM")}


@pytest.mark.parametrize("page", GENERATED, ids=name)
def test_the_reference_is_current(page: Path) -> None:
    assert page.read_text() == GENERATED[page](), f"run `{COMMAND}`"


def test_every_alarm_has_a_declared_kind() -> None:
    features.load("api")
    assert {key.removeprefix("peer_") for *_, key in find_calls("Alarm") if key != "peer_*"} <= KINDS.keys()


def test_the_manual_names_every_configuration_key_and_no_other() -> None:
    keys = {value for attribute, value in vars(ConfigVars).items() if attribute.isupper()}
    named = {key for page in PAGES for key in re.findall(r"HSMX_CLUSTER_\w+", page.read_text())}
    assert named == keys | HOOK_VARIABLES


def test_the_pages_have_the_labels_that_the_manual_names() -> None:
    """Bold words are a label if "press", "page" or "tab" precedes them, and in the table of HSMX's requirements."""
    texts = "".join(path.read_text() for path in PACKAGE.rglob("*") if path.suffix in (".html", ".py"))
    prose = " ".join(word for page in DOCS.glob("*.md") for word in page.read_text().split())
    labels = re.findall(r"\b(?:[Pp]ress|page|tab) \*\*(.+?)\*\*", prose)
    labels += [label for _text, page, *_ in read_requirements() for label in re.findall(r"\*\*(.+?)\*\*", page)]
    assert labels
    assert not {label for label in labels if not re.search(rf'"{re.escape(label)}( %\(name\)s)?( …)?"', texts)}


@pytest.mark.parametrize(
    ("version", "transport"), [("1.0", "rsync"), ("v1.0", "rsync"), ("5.2.03", "ssh"), ("hotel-1.0", "ssh")]
)
def test_the_example_versions_allow_the_documented_transport(version: str, transport: str) -> None:
    assert allows_daemon([version, "5.2.03"]) is (transport == "rsync")
