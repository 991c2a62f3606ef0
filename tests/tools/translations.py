"""``python -m tests.tools.translations`` adds the source's new texts to each catalog, and drops the unused ones."""

import ast
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from babel.messages import Catalog
from babel.messages.pofile import write_po
from jinja2 import Environment
from jinja2.ext import extract_from_ast

import flask_hsmx_cluster
from flask_hsmx_cluster.core.i18n.translations import LANGUAGES
from flask_hsmx_cluster.core.i18n.translations.catalog import FOLDER, messages
from tests.support.imports import parse

PACKAGE = Path(flask_hsmx_cluster.__file__).parent
#: The functions that mark texts, with the number of forms that each takes.
MARKERS = {"_": 1, "gettext": 1, "Sentence": 1, "ngettext": 2}
TRANSLATED = LANGUAGES[1:]
#: A text, or its singular and plural.
Forms = tuple[str, ...]


@cache
def calls(path: Path) -> list[tuple[str, ast.Call]]:
    """Return the calls in a module, each with the name of what it calls."""
    found = (node for node in ast.walk(parse(path)) if isinstance(node, ast.Call))
    return [(getattr(call.func, "id", None) or getattr(call.func, "attr", ""), call) for call in found]


def literals(node: ast.expr) -> list[str]:
    """Return the string literals that an expression may be."""
    if isinstance(node, ast.IfExp):
        return literals(node.body) + literals(node.orelse)
    return [node.value] if isinstance(node, ast.Constant) and isinstance(node.value, str) else []


def _in_module(path: Path) -> Iterator[Forms]:
    for name, call in sorted(calls(path), key=lambda found: found[1].lineno):
        if name in MARKERS and call.args:
            yield from zip(*map(literals, call.args[: MARKERS[name]]), strict=False)


def _in_template(path: Path) -> Iterator[Forms]:
    for _line, name, arguments in extract_from_ast(Environment().parse(path.read_text()), list(MARKERS)):
        forms = (arguments if isinstance(arguments, tuple) else (arguments,))[: MARKERS[name]]
        if all(forms):
            yield forms


@cache
def texts() -> dict[Forms, str]:
    """Return the texts for people, each with the first file that has it."""
    found: dict[Forms, str] = {}
    for pattern, read in (("*.py", _in_module), ("*.html", _in_template)):
        for path in sorted(PACKAGE.rglob(pattern)):
            for forms in read(path):
                if any(forms):
                    found.setdefault(forms, str(path.relative_to(PACKAGE)))
    return found


def write(language: str, known: dict[str, Forms]) -> None:
    """Write a catalog with the source's texts, and the translations that are known."""
    catalog = Catalog(language, header_comment="# Machine-translated. Corrections are welcome.", fuzzy=False)
    if language == "fr":  # CLDR has a third form, for millions
        catalog.mime_headers = [("Plural-Forms", "nplurals=2; plural=(n > 1);")]
    for forms, path in texts().items():
        found = known.get(forms[0], ("",) * len(forms))
        catalog.add(*(both if len(forms) > 1 else both[0] for both in (forms, found)), locations=[(path, None)])
        catalog[forms[0]].flags.clear()
    plural = f'"Plural-Forms: {catalog.plural_forms}\\n"'
    with (FOLDER / f"{language}.po").open("wb") as file:
        # Babel's own header has dates, which would change with each run.
        file.write(
            f'{catalog.header_comment}\nmsgid ""\nmsgstr ""\n"Language: {language}\\n"\n'
            f'"Content-Type: text/plain; charset=UTF-8\\n"\n{plural}\n\n'.encode()
        )
        write_po(file, catalog, width=0, omit_header=True)


if __name__ == "__main__":
    for language in TRANSLATED:
        write(language, messages(language))
        missing = sum(forms[0] not in messages(language) for forms in texts())
        print(f"{language}.po: {len(texts())} texts, {missing} to translate")
