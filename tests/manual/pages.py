"""The manual's pages, split into code blocks and prose."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from textwrap import dedent
from typing import Any

from babel.messages.pofile import read_po

from tests.machines.page import FENCE

REPOSITORY = Path(__file__).parents[2]
PACKAGE = REPOSITORY / "flask_hsmx_cluster"
DOCS = REPOSITORY / "docs"
PAGES = [
    REPOSITORY / "README.md",
    REPOSITORY / "CONTRIBUTING.md",
    REPOSITORY / "sample_app/README.md",
    *sorted(DOCS.rglob("*.md")),
    *sorted(PACKAGE.rglob("*.md")),
    *sorted((REPOSITORY / "tests").rglob("*.md")),
]


@dataclass(frozen=True)
class Block:
    page: Path
    line: int
    language: str
    text: str

    def __str__(self) -> str:
        return f"{name(self.page)}:{self.line}"


def name(page: Path) -> str:
    return str(page.relative_to(REPOSITORY))


def blocks(*languages: str) -> Iterator[Block]:
    """Yield the code blocks in these languages, or all of them."""
    for page in PAGES:
        text = page.read_text()
        for match in FENCE.finditer(text):
            language = match[1].partition(" ")[0]
            if language in languages or not languages:
                yield Block(page, text.count("\n", 0, match.start()) + 1, language, dedent(match[2]))


def run_recipe(words: str, **names: object) -> dict[str, Any]:
    """Run the one block of Python that has these words, with these global names. Return its globals."""
    (recipe,) = (block for block in blocks("python") if words in block.text)
    exec(recipe.text, names)
    return names


@cache
def prose(page: Path) -> str:
    return FENCE.sub("", page.read_text())


def spans(text: str) -> list[str]:
    """Return the inline code of a text."""
    return [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", text)]


def list_texts() -> set[str]:
    """Return each text that a page can show, with an ellipsis for each value."""
    with (PACKAGE / "core/i18n/translations/de.po").open("rb") as file:
        return {re.sub(r"%\(\w+\)s", "…", str(message.id)) for message in read_po(file)}
