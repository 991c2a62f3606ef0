"""Lists pages, and reads their HTML."""

import ast
import re
from html import unescape
from pathlib import Path
from typing import Any

from flask import Flask

import flask_hsmx_cluster

from .conftest import PREFIX

#: Matches a variable part of a URL rule: its converter and the converter's arguments.
PART = re.compile(r"<(?:(\w+)(?:\((\w+)[^)]*\))?:)?\w+>")


def example_argument(part: re.Match[str]) -> str:
    return {"path": "cluster.css", "int": "1", "any": part[2], None: "something"}[part[1]]


def blueprint_rules(app: Flask) -> list[tuple[str, str]]:
    return [
        (method, PART.sub(example_argument, rule.rule))
        for rule in app.url_map.iter_rules()
        if rule.rule.startswith(PREFIX)
        for method in sorted((rule.methods or set()) - {"OPTIONS", "HEAD"})
    ]


def value(page: str, name: str) -> str:
    """Return what a field shows: the value of an input, the choice of a select, the text of a textarea."""
    if result := re.search(rf'<input[^>]*name="{name}"[^>]*>', page):
        return unescape((re.search(r'value="([^"]*)"', result[0]) or ["", ""])[1])
    if result := re.search(rf'<textarea[^>]*name="{name}"[^>]*>(.*?)</textarea>', page, re.S):
        return unescape(result[1]).strip()
    result = re.search(rf'<select[^>]*name="{name}"[^>]*>(.*?)</select>', page, re.S)
    assert result, name
    chosen = re.search(r"<option selected value=\"([^\"]*)\"", result[1])
    return unescape(chosen[1]) if chosen else ""


def find_field_messages(page: str, name: str) -> str:
    """Return the messages below a form field."""
    field = re.search(rf'id="{name}-messages">(.*?)</div>', page, re.S)
    return unescape(re.sub(r"<[^>]+>", " ", field[1])) if field else ""


def list_recorded_event_kinds() -> set[str]:
    """Return the kinds of events that this version records, from its source."""
    result = set()
    for path in Path(flask_hsmx_cluster.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and node.args and isinstance(first := node.args[0], ast.Constant):
                called = getattr(node.func, "attr", getattr(node.func, "id", ""))
                if called in ("record", "log_event", "note", "DataEvent", "Notice"):
                    result.add(first.value)
    return result


def find_texts(pattern: str, page: str) -> list[str]:
    return [" ".join(unescape(re.sub(r"<[^>]+>", "", match)).split()) for match in re.findall(pattern, page, re.S)]


def primary_buttons(client: Any) -> list[str]:
    """Return the visible primary buttons. Dialogs and the form, which follow the last card, are left out."""
    page = client.get(PREFIX + "/").text.partition("data-inside")[0]
    return find_texts(r"hsmx-primary[^>]*>(?:Show the steps: )?(.*?)</(?:a|button)>", page)
