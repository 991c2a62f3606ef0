"""The base of the fake replicators, which answer by wire name."""

from abc import ABC, abstractmethod
from typing import Any

from flask_hsmx_cluster.core.rpc.request import WorkerRequest
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.definitions.worker_api import Summarize
from flask_hsmx_cluster.replication.inventory_api import TakeInventory


class FakeWorker(ABC):
    def alive(self) -> bool:
        return True

    def send(self, request: WorkerRequest[Any], timeout_s: float | None = None) -> Any:
        if isinstance(request, TakeInventory):  # no fake database has tables
            return {"inventory": {}}
        if isinstance(request, Summarize):
            raise RequestRefused("No fake database has definitions.")
        return self.ask(request.wire_name, timeout_s or request.default_timeout_s, **request.to_json())

    @abstractmethod
    def ask(self, verb: str, timeout_s: float, **arguments: Any) -> dict[str, Any]:
        """Return the reply to the request with this wire name."""
