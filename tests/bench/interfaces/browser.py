"""A client for a gateway's pages and REST requests."""

import contextlib
import json
from html.parser import HTMLParser
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlencode

from sample_app.lab import Gateway, LabError

_PREFIX = "/network/cluster/"


class Browser:
    """Asks from within the gateway, and keeps the session's cookie. Paths are relative to the cluster's pages."""

    def __init__(self, gateway: Gateway, timeout_s: float) -> None:
        self._gateway = gateway
        self._timeout_s = timeout_s
        self._cookie = ""

    def get(self, path: str) -> bytes:
        return self._send("GET", path)

    def post(self, path: str, **arguments: object) -> Any:
        """Send a REST request, and return its answer."""
        headers = {"Content-Type": "application/json", "X-HSMX-Cluster": "1"}
        return json.loads(self._send("POST", path, json.dumps(arguments), headers))

    def read_form(self, page: str, action: str) -> dict[str, str]:
        """Return the hidden fields of a page's form."""
        parser = _FormParser()
        parser.feed(self.get(page).decode())
        if _PREFIX + action not in parser.forms:
            raise LabError(f"/{page} has no form for /{action}, only for {', '.join(parser.forms)}")
        return parser.forms[_PREFIX + action]

    def submit(self, action: str, fields: dict[str, str]) -> None:
        self._send("POST", action, urlencode(fields), {"Content-Type": "application/x-www-form-urlencoded"})

    def _send(self, method: str, path: str, body: str | None = None, headers: dict[str, str] | None = None) -> bytes:
        with contextlib.closing(HTTPConnection("127.0.0.1", timeout=self._timeout_s)) as connection:
            with self._gateway.namespace.entered():
                connection.connect()
            connection.request(method, _PREFIX + path, body, {"Cookie": self._cookie, **(headers or {})})
            response = connection.getresponse()
            content = response.read()
        self._cookie = response.getheader("Set-Cookie", self._cookie).partition(";")[0]
        if response.status >= 400:
            raise LabError(f"{method} /{path}: HTTP {response.status}: {content[:400].decode(errors='replace')}")
        return content


class _FormParser(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.forms: dict[str, dict[str, str]] = {}
        self._fields: dict[str, str] = {}

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = {name: value or "" for name, value in attrs}
        if tag == "form":
            self._fields = self.forms[attributes.get("action", "").partition("#")[0]] = {}
        elif tag == "input" and attributes.get("type") == "hidden":
            self._fields[attributes["name"]] = attributes.get("value", "")
