"""The broken cores: patches made by hand, and mutants made by a tool (cosmic-ray), of the shipped source.

Where order and disk are concerned, a patch may break the agent's half of a decision instead.
"""

import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from cosmic_ray.ast import Visitor, get_ast
from cosmic_ray.plugins import get_operator

REPOSITORY = Path(__file__).resolve().parents[3]
DECISION = Path("flask_hsmx_cluster/core/decision")
PATCHES = Path(__file__).parent / "patches"
MUTANTS = Path(__file__).parent / "mutants.toml"


class BrokenCore(Protocol):
    """One deliberate defect in the decision code.

    ``name`` is unique, ``idea`` describes the defect, ``maker`` is its origin, and ``text`` is its full definition.
    """

    @property
    def name(self) -> str: ...
    @property
    def idea(self) -> str: ...
    @property
    def maker(self) -> str: ...
    @property
    def text(self) -> str: ...

    def apply(self, root: Path) -> None:
        """Break the source below ``root``.

        :raises ValueError: the shipped source has changed so much that this does not apply any more.
        """


@dataclass(frozen=True)
class Patch:
    """A defect given as a unified diff, whose first line describes it."""

    path: Path
    maker: str = "hand"

    @property
    def name(self) -> str:
        return self.path.stem

    @property
    def text(self) -> str:
        return self.path.read_text()

    @property
    def idea(self) -> str:
        return self.text.partition("\n")[0]

    def apply(self, root: Path) -> None:
        # No fuzz and no reverse patching: a patch that applies elsewhere would cause a different defect.
        command = ["patch", "--strip=1", "--fuzz=0", "--no-backup-if-mismatch", "--forward", "--reject-file=-"]
        with self.path.open() as text:
            done = subprocess.run(command, cwd=root, stdin=text, capture_output=True, text=True)
        if done.returncode:
            raise ValueError(f"{self.path.name} does not apply any more: {done.stdout.strip()}")


@dataclass(frozen=True)
class Mutant:
    """One mutation by cosmic-ray, identified by operator and source line, because occurrence numbers change.

    :param module: file name within the decision code.
    :param operator: cosmic-ray's name of the operator, without its provider.
    :param before: the line that is mutated, without its indentation, and ``after`` what becomes of it.
    """

    name: str
    idea: str
    module: str
    operator: str
    before: str
    after: str
    maker: str = "cosmic-ray"

    @property
    def text(self) -> str:
        return f"{self.module} {self.operator}\n-{self.before}\n+{self.after}\n"

    def apply(self, root: Path) -> None:
        path = root / DECISION / self.module
        source = path.read_text()
        lines = [line.strip() for line in source.splitlines()]
        if lines.count(self.before) == 1:
            for mutated in _generate_mutations(source, self.operator, lines.index(self.before) + 1):
                if find_changed_line(source, mutated) == self.after:
                    path.write_text(mutated)
                    return
        raise ValueError(f"{self.name}: {self.operator} does not make {self.after!r} in {self.module} any more")


class LineMutator(Visitor):
    """Mutates the ``nth`` place on a line where an operator of cosmic-ray fits."""

    def __init__(self, operator: str, line: int, nth: int) -> None:
        self.operator = get_operator(f"core/{operator}")()
        self.line = line
        self.nth = nth

    def visit(self, node: Any) -> Any:
        for index, ((line, _column), _end) in enumerate(self.operator.mutation_positions(node)):
            if line == self.line:
                self.nth -= 1
                if self.nth < 0:
                    self.line = 0  # mutate only one position
                    return self.operator.mutate(node, index)
        return node


def _generate_mutations(source: str, operator: str, line: int) -> Iterator[str]:
    """Yield the mutated source for each position on a line where the operator applies."""
    for nth in range(len(source)):
        visitor = LineMutator(operator, line, nth)
        mutated = visitor.walk(get_ast(source)).get_code()
        if visitor.line:
            return
        yield mutated


def find_changed_line(source: str, mutated: str) -> str:
    """Return the first line that a mutation has changed, without its indentation."""
    pairs = zip(source.splitlines(), mutated.splitlines(), strict=False)
    return next((after.strip() for before, after in pairs if before != after), "")


def all_cores() -> list[BrokenCore]:
    """Return the broken cores, in the order of their names, those made by hand first."""
    patches = [Patch(path) for path in sorted(PATCHES.glob("*.patch"))]
    mutants = [Mutant(**entry) for entry in tomllib.loads(MUTANTS.read_text())["mutant"]]
    return [*patches, *sorted(mutants, key=lambda mutant: mutant.name)]


def copy_source_tree(root: Path) -> None:
    """Copy the package and its tests below ``root``."""
    leave = shutil.ignore_patterns("__pycache__", "static", "templates", "broken")
    for name in ("flask_hsmx_cluster", "tests"):
        shutil.copytree(REPOSITORY / name, root / name, ignore=leave)
