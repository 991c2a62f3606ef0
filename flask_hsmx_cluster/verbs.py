"""The table of the agent's verbs, read by control client and server, REST API, OpenAPI document and command line.

A new verb needs an entry in :data:`VERBS` and a method of the same name on ``AgentAPI`` in ``agent/api.py``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from .decision.graceful_restart import MAX_RESTART_S, MIN_RESTART_S, RESTART_S
from .firewall.rules import MOST_PEERS
from .history.config import INCIDENT_ID, SPANS, SUPPORT_PARTS
from .rehearsal.sheet import SHEET_ID
from .rehearsal.window import DAYS, MAX_ZONE, TIME_OF_DAY
from .replication.migration.config import TICKET_PATTERN
from .replication.quarantine.filter import ROW_STATES
from .replication.quarantine.filter import VALUE_FIELDS as VALUES
from .settings.model import CONFIRM_WITHIN_S

#: A JSON Schema.
Schema = dict[str, Any]

#: Longest request or answer, bytes: it holds a message between the gateways in base64.
MAX_LINE = 1024 * 1024
#: Longest maintenance, s.
MAX_MAINTENANCE_S = 24 * 3600
#: Most rows of quarantine in one answer.
MAX_ROWS = 200
#: Longest reason, and longest remedy, of a refusal that becomes an event, characters.
MAX_REFUSAL = 1000
#: How long a caller waits for a failover on request, s. The failover first waits for proofs and for data.
FAILOVER_TIMEOUT_S = 28


@dataclass(frozen=True, slots=True)
class Argument:
    """An argument of a verb.

    :param kind: its exact type: a bool is no int.
    :param schema: its description for the REST API, with bounds and default.
    :param check: whether a value of that type is within the bounds.
    :param nullable: the control socket also accepts null; the REST API does not.
    """

    kind: type
    schema: Schema
    check: Callable[[Any], bool] = lambda _value: True
    required: bool = True
    nullable: bool = False

    def fits(self, value: Any) -> bool:
        """Return whether the agent accepts a value."""
        return self.nullable if value is None else type(value) is self.kind and self.check(value)

    def optional(self, *, nullable: bool = False, **schema: Any) -> Argument:
        """Return a copy that may be left out; keywords such as ``default`` are added to its schema."""
        return replace(self, schema=self.schema | schema, required=False, nullable=nullable)


@dataclass(frozen=True)
class Verb:
    """A verb of the control socket.

    :param changes: True if it needs the ``administer`` permission; False if ``view`` is enough.
    :param timeout_s: how long a caller waits for the answer, s.
    :param rest: method and path under ``api/``; empty if the REST API does not offer it.
    :param summary: its description in the OpenAPI document.
    :param query: the parameters of its GET request, if they differ from the arguments.
    :param own_view: a feature's ``web.py`` serves the path instead of the generic view.
    :param patient: it may wait long for the peer or a database, so only a few such requests run at once.
    :param relayed: it carries a message from the network, which has its own rate limits.
    :param signal: the name of a signal in :mod:`.signals` that is sent on success, followed by the signal's keywords.
    """

    name: str
    changes: bool
    timeout_s: float = 5.0
    rest: str = ""
    summary: str = ""
    arguments: Mapping[str, Argument] = field(default_factory=dict, hash=False)
    query: Mapping[str, Argument] | None = field(default=None, hash=False)
    own_view: bool = False
    patient: bool = False
    relayed: bool = False
    signal: tuple[str, ...] = ()

    @property
    def permission(self) -> Literal["view", "administer"]:
        return "administer" if self.changes else "view"


def text(longest: int, **schema: Any) -> Argument:
    return Argument(str, {"type": "string", "maxLength": longest, **schema}, lambda value: len(value) <= longest)


def matching(pattern: str) -> Argument:
    return Argument(str, {"type": "string", "pattern": pattern}, lambda value: bool(re.fullmatch(pattern, value)))


def choice(*values: str) -> Argument:
    return Argument(str, {"type": "string", "enum": list(values)}, lambda value: value in values)


def integer(low: int, high: int) -> Argument:
    return Argument(int, {"type": "integer", "minimum": low, "maximum": high}, lambda value: low <= value <= high)


def array(item: Argument, low: int, high: int) -> Argument:
    schema = {"type": "array", "items": item.schema, **({"minItems": low} if low else {}), "maxItems": high}
    return Argument(list, schema, lambda values: low <= len(values) <= high and all(map(item.fits, values)))


def ref(name: str) -> Schema:
    """Return a reference to a named schema of ``web/openapi.py``."""
    return {"$ref": f"#/components/schemas/{name}"}


def forced(force: bool) -> dict[str, bool]:
    """Return the argument ``force`` only if it is set: an agent that still runs 0.2.0 refuses it."""
    return {"force": True} if force else {}


BOOLEAN = Argument(bool, {"type": "boolean"})
_SETTINGS = Argument(dict, ref("Settings"))
_ENDS = Argument(dict, {"type": "object", "description": "By kind of link.", "additionalProperties": ref("LinkEnd")})
_PEERS = array(text(64), 0, MOST_PEERS).optional()
_ID = integer(1, 2**62)
_IDS = array(_ID, 1, 1000)
_NODE = text(32).optional(description="A gateway's id; empty: this one.")
_TABLE = text(200).optional(description="schema.table; empty: all.")
_BATCH = matching("^([0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12})?$").optional(description="Of one resync; empty: all.")
_STATE = choice("", *ROW_STATES).optional()
_ROW_LIMIT = integer(1, MAX_ROWS).optional(default=50)
_ROW = integer(0, 2**59).optional(description="A change's id: the changes of the same row; 0: all.")
_TRANSACTION = _ROW.optional(description="A change's id: the changes that were committed with it; 0: all.")
ROW_FILTER = {
    "node": _NODE,
    "table": _TABLE,
    "batch": _BATCH,
    "state": _STATE,
    "row": _ROW,
    "transaction": _TRANSACTION,
}
# An empty name passes here: the agent refuses it with a better message.
_OPERATOR = replace(
    text(64, minLength=1, description="The name to record with this decision."),
    check=lambda name: len(name) <= 64 and name.isprintable(),
)
EVENT_LIMIT = integer(1, 500).optional(default=100)
MAINTENANCE_TIME = integer(60, MAX_MAINTENANCE_S).optional(default=3600)
RESTART_TIME = integer(MIN_RESTART_S, MAX_RESTART_S).optional(default=RESTART_S)
RENEWAL_KIND = choice("certificate", "firmware", "extension")
_SPAN = choice(*SPANS).optional(default="day")
_REVISION = integer(0, 2**53)
REVISION_LIMIT = integer(1, 10).optional(default=10)
CONFIRM_TIME = integer(CONFIRM_WITHIN_S[0], CONFIRM_WITHIN_S[2]).optional(
    description="The former settings return unless settings/confirm follows within this time."
)
_HOW_TO_SAVE = {
    "confirm_within_s": CONFIRM_TIME,
    "dry_run": BOOLEAN.optional(description="Save nothing; answer with the differences."),
}
_FORCE = BOOLEAN.optional(description="Fail over although the cluster is not ready.")
_SAVED = ("settings_saved", "revision")
VIEW = False
ADMINISTER = True

VERBS: dict[str, Verb] = {
    verb.name: verb
    for verb in (
        # Status
        Verb("status", VIEW, 5, "GET status", "The status of both gateways"),
        Verb("ports", VIEW, 5, "GET ports", "This gateway's network interfaces"),
        Verb("peer_ports", VIEW, 10, "GET peer-ports", "The other gateway's network interfaces", patient=True),
        Verb(
            "events",
            VIEW,
            5,
            "GET events",
            "List the events, newest first",
            {"limit": integer(1, 1000).optional(), "before": _ID.optional(nullable=True)},
            query={"limit": EVENT_LIMIT, "before": _ID.optional()},
        ),
        Verb("record_refusal", ADMINISTER, arguments={"why": text(MAX_REFUSAL), "remedy": text(MAX_REFUSAL)}),
        Verb(
            "firewall",
            VIEW,
            10,
            "GET firewall",
            "The firewall rules for the other gateway",
            {"peers": _PEERS},
            query={"peer": _PEERS},
            own_view=True,
        ),
        # History
        Verb(
            "history",
            VIEW,
            10,
            "GET history",
            "Roles and incidents of both gateways over a time span",
            {
                "span": _SPAN,
                "limit": integer(0, 100).optional(default=50),
                "before": _ID.optional(description="The key `before` of the previous answer."),
            },
        ),
        Verb(
            "incident",
            VIEW,
            15,
            "GET history/incident",
            "One incident with both gateways' events",
            {"id": matching(INCIDENT_ID).optional(description="Empty: the last failover.")},
            patient=True,
        ),
        Verb(
            "graphs", VIEW, 10, "GET history/graphs", "Round trip, loss, replication lag and WAL kept", {"span": _SPAN}
        ),
        Verb(
            "support_part",
            ADMINISTER,
            15,
            patient=True,
            arguments={"part": choice(*SUPPORT_PARTS), "peer": BOOLEAN, "after": integer(0, 2**62).optional()},
        ),
        # Settings
        Verb("settings", VIEW, 5, "GET settings", "The current settings"),
        Verb(
            "preflight",
            VIEW,
            30,
            "POST preflight",
            "Check settings",
            {"settings": _SETTINGS.optional(nullable=True)},
            patient=True,
        ),
        Verb(
            "propose",
            ADMINISTER,
            45,
            "POST settings",
            "Change the settings",
            {"settings": _SETTINGS, "base_revision": _REVISION, **_HOW_TO_SAVE},
            signal=_SAVED,
        ),
        Verb("trial", VIEW),
        Verb("scope", VIEW, 5, patient=True),
        Verb(
            "confirm_settings",
            ADMINISTER,
            10,
            "POST settings/confirm",
            "Keep the unconfirmed settings",
            {"revision": _REVISION.optional()},
        ),
        Verb(
            "revert_settings",
            ADMINISTER,
            45,
            "POST settings/revert",
            "Undo the unconfirmed settings now",
            {"revision": _REVISION.optional()},
            signal=_SAVED,
        ),
        Verb(
            "revisions",
            VIEW,
            20,
            "GET revisions",
            "List the revisions of the settings, newest first",
            {"limit": REVISION_LIMIT, "before": _REVISION.optional()},
            patient=True,
        ),
        Verb(
            "restore_revision",
            ADMINISTER,
            45,
            "POST revisions/restore",
            "Save a former revision as a new one",
            {"revision": _REVISION, "base_revision": _REVISION.optional(), **_HOW_TO_SAVE},
            signal=_SAVED,
        ),
        Verb(
            "resolve_conflict",
            ADMINISTER,
            30,
            "POST resolve-conflict",
            "Choose one of two revisions",
            {"keep": choice("mine", "theirs")},
            signal=_SAVED,
        ),
        # Membership
        Verb("create", ADMINISTER, 30, "POST create", "Create a cluster", {"settings": _SETTINGS}, signal=_SAVED),
        Verb("pairing_code", ADMINISTER, 5, "POST pairing-code", "Create a new pairing code"),
        Verb(
            "join_preview",
            ADMINISTER,
            60,
            "POST join-preview",
            "Both gateways' rows and files, before a join replaces this gateway's",
            {"address": text(64), "code": text(64), "ends": _ENDS},
        ),
        Verb(
            "join",
            ADMINISTER,
            60,
            "POST join",
            "Join the other gateway's cluster",
            {"address": text(64, description="192.0.2.1 or 192.0.2.1:8080"), "code": text(64), "ends": _ENDS},
            signal=("joined", "peer"),
        ),
        Verb(
            "leave",
            ADMINISTER,
            15,
            "POST leave",
            "Leave the cluster",
            {"force": BOOLEAN.optional()},
            signal=("left", "peer_informed"),
        ),
        Verb(
            "replace",
            ADMINISTER,
            20,
            "POST replace",
            "Replace the other gateway, which is dead",
            signal=("replaced", "replaced"),
        ),
        Verb("repair", ADMINISTER),
        # Role
        Verb(
            "failover",
            ADMINISTER,
            FAILOVER_TIMEOUT_S,
            "POST failover",
            "Fail over",
            {"force": _FORCE},
            signal=("failover_requested", "to", "took_ms"),
        ),
        Verb(
            "take_over", ADMINISTER, 5, "POST take-over", "Take over from a gateway that is silent", {"by": _OPERATOR}
        ),
        Verb(
            "maintenance",
            ADMINISTER,
            FAILOVER_TIMEOUT_S,
            "POST maintenance",
            "Switch maintenance on or off",
            {"on": BOOLEAN, "duration_s": MAINTENANCE_TIME, "force": _FORCE},
        ),
        Verb(
            "restart",
            ADMINISTER,
            5,
            "POST agent/restart",
            "Restart the agent; addresses and role stay",
            {"within_s": RESTART_TIME},
        ),
        # Rehearsals
        Verb("rehearsal", VIEW, 5, "GET rehearsal", "Whether a rehearsal can begin, the weekly window and the sheets"),
        Verb(
            "rehearsal_sheet",
            VIEW,
            5,
            "GET rehearsal/sheet",
            "The sheet of a rehearsal",
            {"id": matching(f"^({SHEET_ID})?$").optional(description="Empty: the newest.", default="")},
        ),
        Verb(
            "rehearsal_begin",
            ADMINISTER,
            45,
            "POST rehearsal/begin",
            "Begin a rehearsal; it answers before the failover",
            {"fail_back": BOOLEAN.optional(description="Default: true, unless the preferred gateway is due.")},
            patient=True,
        ),
        Verb("rehearsal_stop", ADMINISTER, 10, "POST rehearsal/stop", "Stop the rehearsal", patient=True),
        Verb(
            "rehearsal_allow",
            ADMINISTER,
            20,
            "POST rehearsal/allow",
            "Allow a rehearsal each week",
            {
                "day": choice(*DAYS),
                "time": matching(f"^{TIME_OF_DAY}$"),
                "zone": text(MAX_ZONE, description="IANA name."),
                "fail_back": BOOLEAN.optional(default=True),
            },
            patient=True,
        ),
        Verb(
            "rehearsal_disallow", ADMINISTER, 20, "POST rehearsal/disallow", "Withdraw the weekly window", patient=True
        ),
        Verb(
            "rehearsal_dismiss",
            ADMINISTER,
            20,
            "POST rehearsal/dismiss",
            "End the alarm of a failed rehearsal",
            patient=True,
        ),
        # Renewal, PPPoE, notifications, files
        Verb("renewal", VIEW, 5, "GET renewal", "Certificates, versions and a renewal that is under way"),
        Verb("renewal_look", ADMINISTER, 20, "POST renewal/look", "Read both certificates again", patient=True),
        Verb(
            "renewal_begin",
            ADMINISTER,
            30,
            "POST renewal/begin",
            "Begin a renewal",
            {"kind": RENEWAL_KIND},
            patient=True,
        ),
        Verb("renewal_end", ADMINISTER, 20, "POST renewal/end", "End the renewal", patient=True),
        Verb(
            "pppoe",
            ADMINISTER,
            10,
            "POST pppoe",
            "Dial a PPPoE connection, or disconnect it",
            {"name": text(32), "connect": BOOLEAN},
            patient=True,
        ),
        Verb(
            "notify_test", ADMINISTER, 40, "POST notify/test", "Send a test message", {"name": text(32)}, patient=True
        ),
        Verb("files_sync", ADMINISTER, 5, "POST files/sync", "Synchronise all files now"),
        Verb(
            "files_allow",
            ADMINISTER,
            10,
            "POST files/allow-deletions",
            "Approve pending file deletions",
            {"tree": text(32)},
            patient=True,
        ),
        # Shared data
        Verb(
            "migration",
            ADMINISTER,
            90,
            arguments={
                "step": choice("begin", "renew", "close", "publish", "end"),
                "ticket": matching(TICKET_PATTERN),
                "in_place": BOOLEAN.optional(),
            },
        ),
        Verb("verify", ADMINISTER, 30, "POST data/verify", "Start comparing both gateways' data", patient=True),
        Verb("repair_data", ADMINISTER, 30, "POST data/repair", "Start repairing the rows that differ", patient=True),
        Verb("verified", VIEW, 30, "GET data/verify", "Progress or result of the comparison", patient=True),
        Verb(
            "quarantine",
            VIEW,
            30,
            "GET data/quarantine",
            "List the changes in quarantine",
            {
                **ROW_FILTER,
                "after": integer(0, 2**62).optional(),
                "limit": _ROW_LIMIT,
                "whole": BOOLEAN.optional(),
                "grouped": BOOLEAN.optional(),
                "ids": _IDS.optional(),
            },
            query={**ROW_FILTER, "after": integer(0, 2**59).optional(), "limit": _ROW_LIMIT},
            own_view=True,
            patient=True,
        ),
        Verb(
            "quarantine_row",
            VIEW,
            30,
            "GET data/quarantine/{row_id}",
            "One quarantined change",
            {"row_id": _ID, "node": _NODE},
            query={"node": _NODE},
            own_view=True,
            patient=True,
        ),
        Verb(
            "quarantine_value",
            VIEW,
            30,
            arguments={
                "row_id": _ID,
                "which": choice(*VALUES),
                "column": text(200),
                "offset": integer(0, 2**40).optional(),
                "node": _NODE,
            },
            patient=True,
        ),
        Verb(
            "discard",
            ADMINISTER,
            30,
            "POST data/quarantine/discard",
            "Discard quarantined changes",
            {"ids": _IDS, "node": _NODE},
            patient=True,
            signal=("quarantine_discarded", "discarded", "node"),
        ),
        Verb(
            "reapply",
            ADMINISTER,
            60,
            "POST data/quarantine/reapply",
            "Apply a quarantined change again",
            {"row_id": _ID, "overwrite": BOOLEAN.optional(), "node": _NODE, "seen": text(64).optional()},
            patient=True,
            signal=("quarantine_reapplied", "row_id", "node"),
        ),
        Verb(
            "sweep",
            ADMINISTER,
            30,
            "POST data/quarantine/sweep",
            "Start a bulk action on the quarantine",
            {
                "action": choice("reapply", "discard", "restore", "delete"),
                "ids": _IDS.optional(),
                "upto": _ID.optional(),
                "node": _NODE,
                "table": _TABLE,
                "batch": _BATCH,
                "row": _ROW,
                "state": _STATE.optional(description="For delete: only applied or only discarded changes."),
            },
            patient=True,
        ),
        Verb(
            "swept",
            VIEW,
            30,
            "GET data/quarantine/sweep",
            "Progress of the bulk action",
            {"node": _NODE},
            own_view=True,
            patient=True,
        ),
        Verb(
            "sweep_stop",
            ADMINISTER,
            30,
            "POST data/quarantine/sweep-stop",
            "Stop the bulk action",
            {"node": _NODE},
            patient=True,
        ),
        Verb(
            "aside",
            VIEW,
            30,
            "GET data/aside",
            "List a gateway's archived data",
            {"node": _NODE},
            own_view=True,
            patient=True,
        ),
        Verb(
            "aside_delete",
            ADMINISTER,
            60,
            "POST data/aside/delete",
            "Delete an archive permanently",
            {"name": text(63), "node": _NODE},
            patient=True,
        ),
        # Messages from the peer
        Verb("pair", VIEW, 30, arguments={"message": text(MAX_LINE)}, relayed=True),
        Verb("peer", VIEW, 30, arguments={"message": text(MAX_LINE), "address": text(64)}, relayed=True),
    )
}
