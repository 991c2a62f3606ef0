"""A page of the manual, as something that can be done: its sections, and the blocks that an engineer pastes."""

import re
from dataclasses import dataclass
from pathlib import Path
from textwrap import dedent

#: A block in a list is indented.
FENCE = re.compile(r"^ *```(.*)\n((?:.*\n)*?) *```$", re.M)
ASSIGNMENT = re.compile(r"^([A-Z_]+)=\S*", re.M)


@dataclass(frozen=True)
class Block:
    title: str  # of the step or section it stands in
    gateway: str  # "a", "b", or empty: both
    text: str


class Page:
    def __init__(self, path: Path) -> None:
        self._text = path.read_text()

    def read_program(self) -> str:
        """The page's first block of Python."""
        return self.read_first_block("python")

    def read_first_block(self, language: str) -> str:
        return next(text for kind, text in FENCE.findall(self._text) if kind == language)

    def blocks(self, heading: str) -> list[Block]:
        """The commands of a section of the page, and of the steps in it, in their order."""
        section = re.search(rf"^## {re.escape(heading)}\n((?:(?!## ).*\n?)*)", self._text, re.M)
        if section is None:
            raise LookupError(f"The page has no section {heading!r}.")
        collected = []
        title = heading
        for part in re.split(r"^(?=### )", section[1], flags=re.M):
            if part.startswith("### "):
                title = part.split("\n", 1)[0].removeprefix("### ")
            for kind, text in FENCE.findall(part):
                language, _, gateway = kind.partition(" ")
                if language == "sh":
                    collected.append(Block(title, gateway.removeprefix("gateway-"), dedent(text)))
        return collected


def with_values(block: Block, values: dict[str, str]) -> str:
    """The first block, which assigns what differs between sites, with the values of one gateway."""
    missing = set(values) - set(ASSIGNMENT.findall(block.text))
    assert not missing, f"The page's first block does not set {sorted(missing)}."
    return ASSIGNMENT.sub(
        lambda match: f"{match[1]}={values[match[1]]}" if match[1] in values else match[0], block.text
    )
