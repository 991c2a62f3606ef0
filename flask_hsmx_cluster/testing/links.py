"""Keeps the browser on this computer. On its real network, an address of the pair is somebody else's machine."""

import re
from collections.abc import Callable
from ipaddress import ip_address

from werkzeug import Response

#: Returns the URL, without a closing slash, at which the browser reaches an address of the pair.
Locate = Callable[[str], str]

_ORIGIN = r"(?:https?:)?//(?P<host>[0-9.]+|\[[0-9a-f:.]+\])(?::\d+)?(?![\w.@:-])"
_IN_HEADER = re.compile(rf"(?P<before>^|url=){_ORIGIN}", re.IGNORECASE)
# An attribute, a string in a script, or a meta refresh. HTML inside JSON has a backslash before each quote.
_IN_CODE = re.compile(rf"""(?P<before>[=(]\s*\\?["']|;\s*url=){_ORIGIN}""", re.IGNORECASE)
_TAG = r"""<[a-z](?>(?:"[^"]*"|'[^']*'|[^"'<>])*)>"""
_MARKUP = re.compile(
    rf"(?P<kept><!--.*?-->|<textarea\b.*?</textarea)|(?P<code><script\b.*?</script|<style\b.*?</style)|{_TAG}",
    re.IGNORECASE | re.DOTALL,
)
_ATTRIBUTE = re.compile(r"""(?P<name>[\w:-]+)\s*=\s*\\?(?:"[^"]*"|'[^']*')""")
_PAGE_TYPES = ("text/html", "text/javascript", "application/json")


def rewrite_links(response: Response, locate: Locate) -> Response:
    """Turn each redirect, link, form action and script's URL that names an IP address into a local URL.

    Text and the contents of form fields stay as they are: they may be somebody's settings.
    """

    def replace(match: re.Match[str]) -> str:
        try:
            address = ip_address(match["host"].strip("[]"))
        except ValueError:
            return match[0]
        return match[0] if address.is_loopback else match["before"] + locate(str(address))

    def rewrite_attribute(match: re.Match[str]) -> str:
        return match[0] if match["name"].lower() in ("value", "placeholder") else _IN_CODE.sub(replace, match[0])

    def rewrite_markup(match: re.Match[str]) -> str:
        if match["kept"]:
            return match[0]
        return _IN_CODE.sub(replace, match[0]) if match["code"] else _ATTRIBUTE.sub(rewrite_attribute, match[0])

    for name in ("Location", "Refresh"):
        if name in response.headers:
            response.headers[name] = _IN_HEADER.sub(replace, response.headers[name])
    if response.mimetype in _PAGE_TYPES and "attachment" not in response.headers.get("Content-Disposition", ""):
        body = response.get_data().decode("latin-1")  # keeps every byte
        is_script = response.mimetype == "text/javascript"
        rewritten = _IN_CODE.sub(replace, body) if is_script else _MARKUP.sub(rewrite_markup, body)
        if rewritten != body:
            response.set_data(rewritten.encode("latin-1"))
    return response
