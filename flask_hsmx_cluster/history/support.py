"""The agent's parts of the support file. Every part passes the redaction before it leaves its gateway."""

import base64
import json
import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from ..core import logs
from ..core.health.status import Status
from ..core.i18n.sentence import Sentence
from ..core.node.part import AgentCore, AgentPart
from ..core.redaction import find_secrets, redact
from ..core.rpc.dispatch import handles
from ..core.settings.model import to_dict
from ..core.settings.revisions import Revision
from ..core.values import write
from ..errors import ClusterError, PeerUnavailable, RequestRefused
from ..quarantine.masking import mask_event
from ..replication.verify.masking import mask_status
from ..settings.api import CurrentSettings
from ..settings.credentials import mask_webhook_tokens
from . import machine
from .api import GetSupportPart, SupportPart
from .archive import ArchivedEvent, to_event_json
from .manager import HistoryManager
from .peer_api import GetOwnSupportPart
from .timeline import iso

#: Log lines kept in memory.
MAX_LOG_LINES = 500
#: The maximum sizes of a page of events and of any part of the support file, in bytes of JSON.
MAX_EVENTS_BYTES = 400_000
MAX_PART_BYTES = 600_000
#: Keys of the configuration that are shown. Others, such as commands and URLs, may hold secrets in any form.
SAFE_KEYS = (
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


class RecentLogHandler(logging.Handler):
    """Keeps the last log lines in memory, because the agent's user usually may not read the journal."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: deque[str] = deque(maxlen=MAX_LOG_LINES)
        self.addFilter(logs.sanitise)

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(Exception):  # the main handler reports a malformed record
            line = f"{iso(record.created)} {record.levelname} {record.name}: {self.format(record)}"
            # Whole lines only: the redaction would not recognise a secret that is cut in two.
            self.lines.extend(part if len(part) <= 1000 else "(a long line is omitted)" for part in line.splitlines())


RECENT = RecentLogHandler()


class SupportPartProvider(AgentPart):
    """Serves the parts of the support file, for this gateway and for the other one."""

    def __init__(
        self,
        core: AgentCore,
        history: HistoryManager,
        get_status: Callable[[], Status],
        get_settings: Callable[[], CurrentSettings],
    ) -> None:
        super().__init__(core)
        self._history = history
        self._readers: dict[str, Callable[[], object]] = {
            "versions": lambda: machine.versions(self._config.firmware_version),
            "status": lambda: mask_status(get_status()),
            "settings": lambda: mask_webhook_tokens(get_settings()),
            "configuration": self._read_configuration,
            "journal": _read_journal,
        }
        # Cached, because parsing settings with many aliases is slow.
        self._secrets_by_revision: dict[str, set[str]] = {}
        logging.getLogger(__name__.partition(".")[0]).addHandler(RECENT)

    @handles(GetSupportPart)
    def get_support_part(self, request: GetSupportPart) -> SupportPart:
        if request.part == "events":
            return self._read_events(request.peer, request.after)
        if not request.peer:
            return self.get_own_support_part(GetOwnSupportPart(part=request.part))
        peer = self._heartbeat.snapshot()["peer"]
        if peer is not None and peer["role"] == "unknown":
            raise PeerUnavailable(
                Sentence("The other gateway is unreachable."),
                Sentence("Download the support file again when it is back."),
            )
        return self._redact(self._rpc.send(GetOwnSupportPart(part=request.part))["content"])

    @handles(GetOwnSupportPart)
    def get_own_support_part(self, request: GetOwnSupportPart) -> SupportPart:
        if request.part not in self._readers:
            raise RequestRefused(
                Sentence("The support file has no such part."), Sentence("Install the same version on both gateways.")
            )
        return self._redact(self._readers[request.part]())

    def _read_events(self, of_peer: bool, after: int) -> SupportPart:
        """Return one page of either gateway's events after an id, read from the local history file."""
        if not after:
            self._history.refresh(wait=of_peer)
        node = self._rpc.peer().node_id if of_peer else self._cluster.node_id
        events = self._history.archive.events_after(node, after, MAX_EVENTS_BYTES)
        return self._redact([_mask_row_values_in_event(event) for event in events])

    def _redact(self, content: object) -> SupportPart:
        part: SupportPart = {"content": redact(content, self._collect_secrets())}
        if len(json.dumps(part)) > MAX_PART_BYTES:
            raise RequestRefused(
                Sentence("This part is too large for the support file."),
                Sentence("Print it with the command of the same name on its gateway."),
            )
        return part

    def _collect_secrets(self) -> set[str]:
        """Return every secret that this agent knows, including those of earlier settings, which old logs may quote."""
        store = self._store
        revision_state = self._cluster.revision_state()
        secrets = find_secrets([self._config.database_url, json.loads(self._config.services or "{}")])
        for key in (*store.keys(), *store.retired_keys()):
            secrets |= {key.secret.hex(), base64.b64encode(key.secret).decode()}
        present = (
            (revision_state.applied, revision_state.prepared, revision_state.conflict, revision_state.there)
            if revision_state
            else ()
        )
        known = self._secrets_by_revision
        found = {
            revision.digest: known[revision.digest] if revision.digest in known else _find_secrets_in(revision)
            for revision in present
            if revision
        }
        for digest in store.revisions.list_stored_revisions(revision_state.lineage if revision_state else ()).values():
            with suppress(ClusterError):  # A damaged settings revision must not prevent the support file.
                found[digest] = known[digest] if digest in known else _find_secrets_in(store.revisions.revision(digest))
        self._secrets_by_revision = found
        return secrets.union(*found.values())

    def _read_configuration(self) -> dict[str, object]:
        config = write(self._config)
        hidden = sorted(key for key, value in config.items() if value and key not in SAFE_KEYS)
        return {**{key: config[key] for key in SAFE_KEYS}, "also_set": hidden}


def _mask_row_values_in_event(event: ArchivedEvent) -> ArchivedEvent:
    masked = mask_event(to_event_json(event))
    return {**event, "text": masked["text"], "evidence": masked["evidence"]}


def _find_secrets_in(revision: Revision) -> set[str]:
    return find_secrets(to_dict(revision.settings))


def _read_journal() -> dict[str, list[str]]:
    """Return the unit's journal if the agent may read it, and the agent's own last log lines."""
    return {"systemd": machine.journal() if logs.logs_to_journal() else [], "agent": machine.tail(list(RECENT.lines))}
