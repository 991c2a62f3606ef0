"""Each text for people is marked and translated, and each translation is used."""

import ast
import re
from datetime import UTC, datetime

import pytest
from jinja2 import Environment, nodes

from flask_hsmx_cluster.core.i18n.sentence import Sentence, join_sentences
from flask_hsmx_cluster.core.i18n.translations.catalog import Translator, messages

from ..tools.translations import MARKERS, PACKAGE, TRANSLATED, calls, literals, texts

UPDATE = "Run `python -m tests.tools.translations`, and translate the empty entries."
#: The positions of the texts among the arguments.
SHOWN = {
    "Alarm": (2, 3),
    "Finding": (1, 2),
    "record": (2,),
    "note": (2,),
    "RequestRefused": (0, 1),
    "PeerUnavailable": (0, 1),
    "NetworkError": (0, 1),
    "ToolFailed": (0, 1),
    "ToolTimedOut": (0, 1),
    "show_message": (0,),
}
#: These serve the command line, REST or tests alone.
ENGLISH = re.compile(
    r"(^|/)cli(\b|_)|^installation/|^testing/|^replication/commands|^backup/|^settings/(rest_input|exported)"
    r"|^web/api|^core/web/access|^upgrade/"
)


def find_placeholders(text):
    return set(re.findall(r"%\(\w+\)[sd]|\{\w+\}", text))


@pytest.mark.slow
@pytest.mark.parametrize("language", TRANSLATED)
def test_each_translation_catalog_has_exactly_the_texts_used_in_the_code(language):
    wanted = {forms[0] for forms in texts()}
    catalog_keys = messages(language).keys()
    assert not wanted - catalog_keys, UPDATE
    assert not catalog_keys - wanted, UPDATE


@pytest.mark.parametrize("language", TRANSLATED)
def test_translation_has_the_same_placeholders_as_its_source(language):
    for forms in texts():
        translated = messages(language)[forms[0]]
        assert len(translated) == len(forms) and find_placeholders(translated[-1]) == find_placeholders(forms[-1]), (
            forms
        )
        assert find_placeholders(translated[0]) <= find_placeholders("".join(forms)), forms
        if "%" not in re.sub(r"%\(\w+\)[sd]|%%", "", forms[0]):
            assert "%" not in re.sub(r"%\(\w+\)[sd]|%%", "", " ".join(translated)), forms


def test_alarm_event_and_error_texts_are_marked_for_translation():
    bare = []
    for path in PACKAGE.rglob("*.py"):
        name = str(path.relative_to(PACKAGE))
        for called, call in () if ENGLISH.search(name) else calls(path):
            text_arguments = [call.args[index] for index in SHOWN.get(called, ()) if index < len(call.args)]
            keys = call.args[: MARKERS.get(called, 0)]
            if any(isinstance(text, ast.JoinedStr) for text in text_arguments + keys) or any(
                " " in literal for text in text_arguments for literal in literals(text)
            ):
                bare.append(f"{name}:{call.lineno}")
    assert not bare


@pytest.mark.slow
def test_template_texts_are_marked_for_translation():
    bare = {}
    for path in set(PACKAGE.rglob("*.html")) - set(PACKAGE.glob("testing/**/*.html")):
        html = "".join(node.data for node in Environment().parse(path.read_text()).find_all(nodes.TemplateData))
        text = re.sub(r"<(code|pre)\b.*?</\1>|<[^>]*>", " ", html, flags=re.DOTALL)
        if matches := re.findall(r"\b[A-Za-z][a-z]{2,} [a-z]{2,}\b", text):
            bare[path.name] = matches
    assert not bare


def test_nested_sentences_and_numbers_are_translated():
    why = Sentence("%(peer)s did not answer for %(seconds)s s", peer="5.2", seconds="1.5")
    text = Translator("de").gettext(join_sentences([Sentence("Became passive: %(why)s", why=why), "1,200"]))
    assert "5.2" in text
    assert "1,5" in text
    assert text.endswith(" 1.200")
    assert "answer" not in text
    assert "Became" not in text


@pytest.mark.parametrize(
    ("language", "number", "date"),
    [
        ("en", "1,234.5", "5 Mar 2030"),
        ("de", "1.234,5", "5. März 2030"),
        ("fr", "1\u202f234,5", "5 mars 2030"),
        ("nl", "1.234,5", "5 mrt"),
    ],
)
def test_numbers_and_dates_follow_the_users_locale(language, number, date):
    written = Translator(language).format_time(datetime(2030, 3, 5, 23, 4, tzinfo=UTC))
    assert Translator(language).number(1234.5, 1) == number
    assert written.startswith(date)
    assert written.endswith("23:04 UTC")
