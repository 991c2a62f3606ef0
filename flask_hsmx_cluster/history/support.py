"""The agent's parts of the support file. Every part passes the redaction before it leaves its gateway."""

from __future__ import annotations

import base64
import json
import logging
import platform
import re
import sqlite3
import subprocess
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any
from urllib.parse import quote, unquote, urlsplit

from .. import logs
from ..agent.cluster import Cluster
from ..errors import PeerUnavailable, RequestRefused
from ..peer.rpc import PeerRPC
from ..sentence import Sentence
from ..settings.model import to_dict
from ..settings.values import Json, write
from ..version import PROTOCOL, __version__
from .config import SUPPORT_PARTS
from .manager import HistoryManager
from .timeline import iso

REDACTED = "[redacted]"
UNIT = "hsmx-cluster-agent"
#: Log lines kept in memory, and lines read from the journal.
MEMORY_LINES, JOURNAL_LINES = 500, 3000
#: Limits in bytes of JSON: of a log, of a page of events, and of any part.
LOG_BYTES, EVENTS_BYTES, PART_BYTES = 200_000, 400_000, 600_000
#: A shorter secret is not searched for in free text: every word with these letters would be cut, and reveal it.
SHORTEST_SECRET = 4
#: Keys of the configuration that are shown. Others, such as commands and URLs, may hold secrets in any form.
SHOWN_KEYS = ("state_dir", "http_port", "heartbeat_port", "log_level", "synchronous", "conntrack", "own_addresses",
              "firewall", "https")  # fmt: skip
LIBRARIES = ("flask", "sqlalchemy", "psycopg", "cryptography", "apscheduler", "pyroute2", "scapy")
_SECRET_WORDS = r"password|passwd|passphrase|secret|token|api[_-]?key"
_SECRET_KEY = re.compile(rf"(?:{_SECRET_WORDS})$", re.IGNORECASE)
#: Forms of secrets that the settings no longer hold, or never did, each with its replacement.
_FORMS = (
    (re.compile(r"(://)[^\s/]*@"), rf"\1{REDACTED}@"),
    (re.compile(r"(https?://[^\s/?]+)[/?][^\s\"']+", re.IGNORECASE), rf"\1/{REDACTED}"),
    (re.compile(rf"""((?:{_SECRET_WORDS})["']?(?:=|: (?=["']))|--(?:{_SECRET_WORDS}) |Bearer )("[^"]*"|'[^']*'|\S+)""",
                re.IGNORECASE), rf"\1{REDACTED}"),
    (re.compile(r"(?<![\w-])[0-9A-Z]{4}(?:-[0-9A-Z]{4}){3,}(?![\w-])"), REDACTED),  # a pairing code
    (re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY.*", re.DOTALL), REDACTED),
)  # fmt: skip


class RecentLog(logging.Handler):
    """Keeps the last log lines in memory, because the agent's user usually may not read the journal."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=MEMORY_LINES)

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(Exception):  # the main handler reports a malformed record
            line = f"{iso(record.created)} {record.levelname} {record.name}: {self.format(record)}"
            # Whole lines only: the redaction would not recognise a secret that is cut in two.
            self.lines.extend(part if len(part) <= 1000 else "(a long line is omitted)" for part in line.splitlines())


RECENT = RecentLog()


class Support:
    """:param status: and ``settings``: the verbs of these names."""

    def __init__(
        self, cluster: Cluster, rpc: PeerRPC, history: HistoryManager, status: Callable[[], Json],
        settings: Callable[[], Json],
    ) -> None:  # fmt: skip
        self._cluster, self._rpc, self._history = cluster, rpc, history
        self._parts: dict[str, Callable[[], Any]] = {
            "versions": self._versions, "status": status, "settings": settings, "configuration": self._configuration,
            "journal": _journal,
        }  # fmt: skip
        logging.getLogger(__name__.partition(".")[0]).addHandler(RECENT)
        rpc.handle("support", lambda _sender, arguments: self._own(arguments.get("part")))

    def part(self, part: str, peer: bool, after: int) -> Json:
        """Return ``{"content": ...}`` of this gateway or the other one.

        :param after: for ``events``: the last id of the previous page. They come from the history file.
        """
        if part == "events":
            if not after:
                self._history.refresh(wait=peer)
            node = self._rpc.peer().node_id if peer else self._cluster.node_id
            return self._redacted(self._history.archive.events_after(node, after, EVENTS_BYTES))
        if not peer:
            return self._own(part)
        if (self._cluster.heartbeat.snapshot()["peer"] or {}).get("role") == "unknown":
            raise PeerUnavailable(Sentence("The other gateway is unreachable."),
                                  Sentence("Download the support file again when it is back."))  # fmt: skip
        return self._redacted(self._rpc.ask("support", 8.0, part=part).get("content"))

    def _own(self, part: object) -> Json:
        if part not in SUPPORT_PARTS or part not in self._parts:
            raise RequestRefused(Sentence("The support file has no such part."),
                                 Sentence("Install the same version on both gateways."))  # fmt: skip
        return self._redacted(self._parts[str(part)]())

    def _redacted(self, content: Any) -> Json:
        found = {"content": redacted(content, sorted(set(self._secrets()), key=len, reverse=True))}
        if len(json.dumps(found)) > PART_BYTES:
            raise RequestRefused(Sentence("This part is too large for the support file."),
                                 Sentence("Print it with the command of the same name on its gateway."))  # fmt: skip
        return found

    def _secrets(self) -> Iterator[str]:
        """Yield every secret that this agent knows, in each form in which a message may quote it."""
        store, config, heads = self._cluster.store, self._cluster.config, self._cluster.heads()
        for key in (*store.keys(), *store.retired_keys()):
            yield from (key.secret.hex(), base64.b64encode(key.secret).decode())
        revisions = (heads.applied, heads.prepared, heads.conflict, heads.there) if heads else ()
        sources = [*(to_dict(revision.settings) for revision in revisions if revision), config.database_url]
        for secret in _secrets_in([*sources, json.loads(config.services or "{}")]):
            if len(secret) >= SHORTEST_SECRET:
                yield from (secret, quote(secret, safe=""), unquote(secret), json.dumps(secret)[1:-1])

    def _versions(self) -> Json:
        from importlib import metadata  # imported late to save memory

        libraries = {}
        for name in LIBRARIES:
            with suppress(metadata.PackageNotFoundError):
                libraries[name] = metadata.version(name)
        return {
            "extension": __version__, "protocol": PROTOCOL, "firmware": self._cluster.config.firmware_version,
            "python": platform.python_version(), "kernel": platform.release(), "machine": platform.machine(),
            "sqlite": sqlite3.sqlite_version, "libraries": libraries, "clock": iso(time.time()),
        }  # fmt: skip

    def _configuration(self) -> Json:
        config = write(self._cluster.config)
        hidden = sorted(key for key, value in config.items() if value and key not in SHOWN_KEYS)
        return {**{key: config[key] for key in SHOWN_KEYS}, "also_set": hidden}


def redacted(data: Any, secrets: list[str], depth: int = 0) -> Any:
    """Return JSON data without the given secrets, without values of secret keys, and without what looks secret."""
    if isinstance(data, str):
        for pattern, replacement in _FORMS[:2]:  # first, while the URLs are whole
            data = pattern.sub(replacement, data)
        for secret in secrets:
            data = data.replace(secret, REDACTED)
        for pattern, replacement in _FORMS[2:]:
            data = pattern.sub(replacement, data)
        return data.encode(errors="replace").decode()  # a plain str: a Sentence would carry its values along
    if depth > 20:
        return REDACTED
    if isinstance(data, dict):
        return {key: REDACTED if isinstance(value, str) and _SECRET_KEY.search(str(key))
                else redacted(value, secrets, depth + 1) for key, value in data.items()}  # fmt: skip
    return [redacted(item, secrets, depth + 1) for item in data] if isinstance(data, list | tuple) else data


def _secrets_in(data: Any) -> Iterator[str]:
    """Yield the values of secret keys, and the passwords, paths and queries of URLs."""
    if isinstance(data, dict):
        yield from (value for key, value in data.items() if isinstance(value, str) and _SECRET_KEY.search(key))
        data = list(data.values())
    if isinstance(data, list):
        for item in data:
            yield from _secrets_in(item)
    elif isinstance(data, str) and "://" in data:
        with suppress(ValueError):
            url = urlsplit(data)
            yield url.password or ""
            yield from re.findall(rf"(?:{_SECRET_WORDS})=([^&]+)", url.query)
            if url.scheme.startswith("http"):  # a server's reply may quote a token without the rest of the URL
                yield from (piece for piece in re.split("[/&=]", f"{url.path}/{url.query}") if len(piece) >= 12)


def _journal() -> Json:
    """Return the unit's journal if it can be read, and the lines in memory."""
    lines: list[str] = []
    if logs.to_journal():
        command = ["journalctl", "--quiet", "--no-pager", "--utc", "--output=short-iso-precise", f"--unit={UNIT}",
                   f"--lines={JOURNAL_LINES}"]  # fmt: skip
        with suppress(OSError, subprocess.SubprocessError):
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=5, check=True)
            lines = done.stdout.decode(errors="replace").splitlines()
    return {"systemd": _tail(lines), "agent": _tail(list(RECENT.lines))}


def _tail(lines: list[str]) -> list[str]:
    size = 0
    for count, line in enumerate(reversed(lines)):
        if (size := size + len(json.dumps(line))) > LOG_BYTES:
            return lines[len(lines) - count :]
    return lines
