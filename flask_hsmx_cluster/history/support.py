"""The agent's parts of the support file. Every part passes the redaction before it leaves its gateway."""

from __future__ import annotations

import base64
import json
import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from .. import logs
from ..agent.cluster import Cluster
from ..errors import ClusterError, PeerUnavailable, RequestRefused
from ..notify.config import without_tokens
from ..peer.rpc import PeerRPC
from ..replication.quarantine.masking import mask_event, mask_status
from ..sentence import Sentence
from ..settings.model import to_dict
from ..settings.redaction import redacted, secrets_in
from ..settings.revisions import Revision
from ..values import Json, write
from . import machine
from .config import SUPPORT_PARTS
from .manager import HistoryManager
from .timeline import iso

#: Log lines kept in memory.
MEMORY_LINES = 500
#: Limits in bytes of JSON: of a page of events, and of any part.
EVENTS_BYTES = 400_000
PART_BYTES = 600_000
#: Keys of the configuration that are shown. Others, such as commands and URLs, may hold secrets in any form.
SHOWN_KEYS = (
    "state_dir",
    "http_port",
    "heartbeat_port",
    "log_level",
    "synchronous",
    "conntrack",
    "own_addresses",
    "firewall",
    "https",
)


class RecentLog(logging.Handler):
    """Keeps the last log lines in memory, because the agent's user usually may not read the journal."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=MEMORY_LINES)
        self.addFilter(logs.sanitise)

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(Exception):  # the main handler reports a malformed record
            line = f"{iso(record.created)} {record.levelname} {record.name}: {self.format(record)}"
            # Whole lines only: the redaction would not recognise a secret that is cut in two.
            self.lines.extend(part if len(part) <= 1000 else "(a long line is omitted)" for part in line.splitlines())


RECENT = RecentLog()


class Support:
    """Serves the parts of the support file, for this gateway and for the other one.

    :param status: the verb ``status``.
    :param settings: the verb ``settings``.
    """

    def __init__(
        self,
        cluster: Cluster,
        rpc: PeerRPC,
        history: HistoryManager,
        status: Callable[[], Json],
        settings: Callable[[], Json],
    ) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._history = history
        self._parts: dict[str, Callable[[], Any]] = {
            "versions": lambda: machine.versions(self._cluster.config.firmware_version),
            "status": lambda: mask_status(status()),
            "settings": lambda: without_tokens(settings()),
            "configuration": self._configuration,
            "journal": _journal,
        }
        self._former: dict[str, set[str]] = {}  # secrets by revision: parsing many aliases for each part is slow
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
            events = self._history.archive.events_after(node, after, EVENTS_BYTES)
            return self._redacted([mask_event(event) for event in events])
        if not peer:
            return self._own(part)
        if (self._cluster.heartbeat.snapshot()["peer"] or {}).get("role") == "unknown":
            raise PeerUnavailable(
                Sentence("The other gateway is unreachable."),
                Sentence("Download the support file again when it is back."),
            )
        return self._redacted(self._rpc.ask("support", 8.0, part=part).get("content"))

    def _own(self, part: object) -> Json:
        if part not in SUPPORT_PARTS or part not in self._parts:
            raise RequestRefused(
                Sentence("The support file has no such part."), Sentence("Install the same version on both gateways.")
            )
        return self._redacted(self._parts[str(part)]())

    def _redacted(self, content: Any) -> Json:
        found = {"content": redacted(content, self._secrets())}
        if len(json.dumps(found)) > PART_BYTES:
            raise RequestRefused(
                Sentence("This part is too large for the support file."),
                Sentence("Print it with the command of the same name on its gateway."),
            )
        return found

    def _secrets(self) -> set[str]:
        """Return every secret that this agent knows. Old events and log lines may quote those of former revisions."""
        store = self._cluster.store
        config = self._cluster.config
        revision_state = self._cluster.revision_state()
        found = secrets_in([config.database_url, json.loads(config.services or "{}")])
        for key in (*store.keys(), *store.retired_keys()):
            found |= {key.secret.hex(), base64.b64encode(key.secret).decode()}
        present = (
            (revision_state.applied, revision_state.prepared, revision_state.conflict, revision_state.there)
            if revision_state
            else ()
        )
        former = {}
        for digest in store.revisions.kept_revisions(revision_state.lineage if revision_state else ()).values():
            with suppress(ClusterError):  # a damaged revision must not prevent the file
                former[digest] = (
                    self._former[digest] if digest in self._former else _secrets_of(store.revisions.revision(digest))
                )
        self._former = former
        return found.union(*former.values(), *(_secrets_of(revision) for revision in present if revision))

    def _configuration(self) -> Json:
        config = write(self._cluster.config)
        hidden = sorted(key for key, value in config.items() if value and key not in SHOWN_KEYS)
        return {**{key: config[key] for key in SHOWN_KEYS}, "also_set": hidden}


def _secrets_of(revision: Revision) -> set[str]:
    return secrets_in(to_dict(revision.settings))


def _journal() -> Json:
    """Return the unit's journal if it can be read, and the lines in memory."""
    return {"systemd": machine.journal() if logs.to_journal() else [], "agent": machine.tail(list(RECENT.lines))}
