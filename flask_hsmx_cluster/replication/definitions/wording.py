"""The words for differing definitions, in alarms and on the command line."""

from collections.abc import Iterator, Sequence
from textwrap import shorten
from typing import Final

from ...core.i18n.sentence import Sentence
from . import api

#: The most objects that one text names, and the most characters of each name.
MAX_NAMED: Final = 8
MAX_NAME_SHOWN: Final = 80


def join_names(names: Sequence[str]) -> str:
    first = "; ".join(shorten(name, MAX_NAME_SHOWN, placeholder=" …") for name in names[:MAX_NAMED])
    more = len(names) - MAX_NAMED
    return Sentence("%(names)s and %(n)s more", names=first, n=more) if more > 0 else first


def format_differences(reply: api.Differences, with_accepted: bool) -> Iterator[str]:
    """Yield the lines that show both gateways' definitions, each under a comment that names it."""
    for each in reply["differences"]:
        if with_accepted or not each["is_accepted"]:
            for gateway, sql in sorted(each["sql"].items()):
                state = ("" if sql else ": missing") + (" (accepted)" if each["is_accepted"] else "")
                yield f"-- {each['name']}, on {gateway}{state}"
                yield from sql.expandtabs().splitlines()
            yield ""
    if reply["more"] and (with_accepted or reply["open"]):
        yield f"-- and {reply['more']} more"
    if reply["open"]:
        yield f"Definitions that differ: {reply['open']}."
        yield f"Make the same change on both gateways, or run `{api.ACCEPT_COMMAND}`."
