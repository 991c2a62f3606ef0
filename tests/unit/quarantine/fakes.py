"""A replicator with a quarantine."""

import threading
from typing import Any

from flask_hsmx_cluster.core.rpc.request import WorkerRequest
from flask_hsmx_cluster.errors import DataConflict

B = "b" * 32
FOLLOWING = {"step": "", "done": 0, "total": 0, "error": "", "under_way": False, "rejoined": None}
COMPARED = {"under_way": False, "error": "", "began_at": "", "ended_at": "", "progress": None, "result": None}
ROW = {
    "id": 1,
    "text": "voucher 1 created",
    "batch": "",
    "source_node": B,
    "term": 1,
    "end_lsn": "0/1",
    "committed_at": "",
    "kept_at": "",
    "schema_name": "public",
    "table_name": "voucher",
    "operation": "insert",
    "state": "kept",
    "note": "",
    "shortened": False,
    "key": {"id": "1"},
    "new_row": {"id": None},
    "old_row": None,
    "label": "KX7-22Q",
}
ARCHIVES: dict[str, Any] = {
    "database": "hsmx",
    "sets": [
        {
            "name": "hsmx_cluster_aside",
            "kept_at": "2030-05-06T07:08:09+00:00",
            "tables": 2,
            "rows": 52,
            "bytes": 32768,
            "current": True,
            "listed": [{"table": "public.voucher", "copy": "public.voucher", "rows": 52, "bytes": 16384}],
        }
    ],
}


class FakeReplicator:
    """A replicator that records its requests."""

    shared = True

    def __init__(self, waiting: int) -> None:
        self.requests: list[tuple[str, dict[str, Any]]] = []
        self.waiting = waiting
        self.marked: list[int] = []
        #: Changes that this gateway has applied, and that nobody has marked.
        self.applied: list[int] = []
        self.conflict: DataConflict | None = None
        #: Marking blocks while a test holds this.
        self.marking = threading.Lock()

    def send(self, request: WorkerRequest[Any]) -> Any:
        """Pass the request on in the form in which the real worker would accept it."""
        type(request).from_json(request.to_json())
        return self.ask(request.wire_name, **request.to_json())

    def ask(self, verb: str, timeout_s: float = 0.0, **arguments: Any) -> dict[str, Any]:
        self.requests.append((verb, arguments))
        if verb in ("mark", "mark_transactions"):
            with self.marking:
                self.marked += arguments["ids"]
        if verb == "make" and self.conflict is not None:
            raise self.conflict
        unmarked = [row_id for row_id in range(1, self.waiting + 1) if row_id not in self.marked]
        return {
            "look": {
                "quarantined": self.waiting,
                "kept_last": self.waiting,
                "following": FOLLOWING,
                "verify": {**COMPARED, "is": id(self)},
            },
            "quarantine": {
                "rows": [],
                "total": self.waiting,
                "waiting": self.waiting,
                "after": None,
                "tables": [],
                "batches": [],
                "newest": self.waiting,
            },
            "quarantine_row": {**ROW, "id": arguments.get("row_id")},
            "mark": {"marked": len(arguments.get("ids", ()))},
            "mark_transactions": {"marked": len(arguments.get("ids", ()))},
            "delete_transactions": {"deleted": len(arguments.get("ids", ()))},
            "expire_quarantine": {"deleted": self.waiting, "more": False},
            "verify": {**COMPARED, "under_way": True},
            "quarantine_count": {"rows": self.waiting},
            "quarantine_transactions": {
                "transactions": [] if arguments.get("position") else [(row_id, 1) for row_id in unmarked],
                "position": ["end"],
            },
            "make_some": {
                "made": arguments.get("ids", [])[:1],
                "unfit": [{"id": entry, "kind": "unique", "text": "no"} for entry in arguments.get("ids", [])[1:]],
            },
            "unmarked_changes": {"ids": self.applied},
            "aside": ARCHIVES,
            "drop_aside": ARCHIVES["sets"][0],
        }.get(verb, {"made": True})
