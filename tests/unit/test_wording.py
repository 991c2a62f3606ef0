"""Texts for people are complete: no command's help is cut, and none points to files that are not installed."""

import ast
import re
from pathlib import Path

import click
import pytest

from flask_hsmx_cluster.cli import cluster
from tests.support.imports import parse

PACKAGE = Path(__file__).parents[2] / "flask_hsmx_cluster"
#: The longest summary that fits every listing of commands in 80 columns.
SHORT_HELP = 45


def walk_commands(group=cluster, path="cluster"):
    yield path, group
    for name, command in getattr(group, "commands", {}).items():
        if not command.hidden:
            yield from walk_commands(command, f"{path} {name}")


def test_command_listings_do_not_truncate_help_texts():
    summaries = {path: command.get_short_help_str(SHORT_HELP) for path, command in walk_commands()}
    assert len(summaries) > 60
    assert not {path: text for path, text in summaries.items() if not 0 < len(text) <= SHORT_HELP or "..." in text}
    for _path, group in walk_commands():
        listing = " ".join(group.get_help(click.Context(group, terminal_width=78)).split())
        for name, command in getattr(group, "commands", {}).items():
            assert command.hidden or f"{name} {command.get_short_help_str(SHORT_HELP)}" in listing


def find_texts():
    """Yield every string literal that is not a docstring, the templates without their comments, and all help."""
    for path in PACKAGE.rglob("*.py"):
        nodes = list(ast.walk(parse(path)))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                yield f"{path.relative_to(PACKAGE)}:{node.lineno}", node.value
    for path in PACKAGE.rglob("*.html"):
        yield path.name, re.sub(r"\{#.*?#\}", "", path.read_text(), flags=re.DOTALL)
    for path, command in walk_commands():
        yield path, command.help or ""


@pytest.mark.slow
def test_no_text_points_to_the_docs_folder():
    assert not [place for place, text in find_texts() if "docs/" in text]
