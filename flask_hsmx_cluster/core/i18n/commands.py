"""Finds the commands in a text for people, so that a terminal or a page shows them exactly as they must be pasted.

A text puts a command between backticks. Without them, a command is known by its first word, in any language.
"""

import re

from markupsafe import Markup, escape

_PROGRAM = r"(?<![\w/-])(?:flask|hsmx-cluster|journalctl|sed|setfacl|systemctl|usermod|ALTER|DROP|SELECT)(?= )"
_PATH_OR_VARIABLE = r"(?<=: )(?='?/|[A-Z_]+=)"
_QUOTED = r"""(?<!\w)'[^']*'|"[^"]*"|\([^()]*\)"""
#: A bare command is taken to last until the end of its clause. A few words too many do no harm.
COMMAND = re.compile(rf"`(?P<code>[^`]+)`|(?:{_PROGRAM}|{_PATH_OR_VARIABLE})(?:{_QUOTED}|(?![.,](?:\s|$))[^`)])+")


def render_commands_as_html(text: str) -> Markup:
    """Return a text as HTML, with what it has between backticks as code. Every command keeps its spaces."""
    source = str(text)  # a template may pass an optional key that a reply lacks
    as_html = Markup if isinstance(text, Markup) else escape
    html, end = Markup(), 0
    for match in COMMAND.finditer(source):
        element = Markup("<code>{}</code>" if match["code"] else '<span class="hsmx-command">{}</span>')
        html += as_html(source[end : match.start()]) + element.format(as_html(match["code"] or match[0]))
        end = match.end()
    return html + as_html(source[end:])
