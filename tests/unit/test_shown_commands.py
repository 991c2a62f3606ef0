"""A command in a text can be pasted as a terminal or a page shows it."""

import re
from types import SimpleNamespace

import pytest
from markupsafe import Markup

from flask_hsmx_cluster.core.cli import stdout
from flask_hsmx_cluster.core.cli.table import print_line
from flask_hsmx_cluster.core.i18n.commands import COMMAND, render_commands_as_html
from flask_hsmx_cluster.core.i18n.translations import LANGUAGES
from flask_hsmx_cluster.core.i18n.translations.catalog import messages

ODD = """'/srv/it'"'"'s  a `theme`, too. (new'"""
COMMANDS = [
    ("To open it, run as root: {}", f"/opt/firmware/venv/bin/hsmx-cluster files open {ODD}"),
    ("To open it, run as root: {}", f"HSMX_CLUSTER_STATE_DIR=/srv/state '/my venv/python' -m x files open {ODD}"),
    ("Pour l'ouvrir, exécutez en tant que root : {}", f"setfacl -m u:hsmx-cluster:rwx {ODD}"),
    ("Remove them, also after each save: {}", f"sed -i -E '/^table (a|b)/,/^}}/d' {ODD}"),
    ("Declare the column local, or run: {}", 'ALTER TABLE "a  `b`" ALTER "c" TYPE bytea USING lo_get("c")'),
    ("Add that user to the group ({}), then restart the web app.", "usermod -aG hsmx-cluster USER"),
    ("Run there: `{}`. Then join.", "tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id; reboot"),
]


@pytest.mark.parametrize(("text", "command"), COMMANDS)
def test_terminal_wraps_the_text_but_not_its_command(text: str, command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    lines: list[str] = []
    monkeypatch.setattr(stdout, "get_stream", lambda: SimpleNamespace(isatty=lambda: True))
    monkeypatch.setattr(stdout, "write", lines.append)
    for columns in range(30, 160, 7):
        monkeypatch.setenv("COLUMNS", str(columns))
        lines.clear()
        print_line("Something is wrong, and this is a long text about it. " * 3 + text.format(command), prefix="  - ")
        assert any(command in line for line in lines)
        assert all(len(line) <= max(columns, 34) for line in lines if command not in line)


@pytest.mark.parametrize(("text", "command"), COMMANDS)
def test_page_has_the_command_in_one_element(text: str, command: str) -> None:
    html = render_commands_as_html(text.format(command))
    [shown] = re.findall(r'<(?:code|span class="hsmx-command")>([^<]*)<', html)
    assert type(html)(shown).unescape() == command


def test_page_escapes_the_text_around_and_in_a_command() -> None:
    assert render_commands_as_html("<b> `<i>` <u>") == "&lt;b&gt; <code>&lt;i&gt;</code> &lt;u&gt;"
    assert render_commands_as_html(Markup("<b>`a &amp; b`</b>")) == "<b><code>a &amp; b</code></b>"


@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES[1:])
def test_no_bare_command_of_a_catalogue_swallows_one_between_backticks(language: str) -> None:
    for key, forms in messages(language).items():
        for text in (key, *forms):
            found = [match["code"] for match in COMMAND.finditer(text) if match["code"]]
            assert found == re.findall("`([^`]+)`", text)
