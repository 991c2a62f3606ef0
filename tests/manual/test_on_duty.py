"""The page for whoever is on duty quotes the product, because its reader finds a row by the words on the screen."""

import re

from flask_hsmx_cluster.core.health.verdict import HEADLINES

from .pages import DOCS, list_texts

#: The cells of the rows that begin with a headline.
ROWS = [line.strip("| ").split(" | ") for line in (DOCS / "on-duty.md").read_text().splitlines() if line[:4] == "| **"]
QUOTED = {words for row in ROWS for words in re.findall(r"\*\*(.*?)\*\*", row[0])}


def test_each_verdict_has_a_row() -> None:
    assert set(HEADLINES.values()) <= QUOTED


def test_each_headline_and_button_is_named_as_on_the_screen() -> None:
    buttons = {name for row in ROWS if not row[-1].lower().startswith("all") for name in row[-1].split(", ")}
    texts = list_texts()
    assert buttons
    assert texts >= QUOTED
    assert buttons <= {text.rstrip(" …") for text in texts}
