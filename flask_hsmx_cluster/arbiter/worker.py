"""The arbiter worker: acquires the etcd key on request, and probes etcd while idle.

The heartbeat loop's requests arrive on the ``prompt`` socket, and replies include the time at which etcd was asked. The
configuration arrives on ``patient``.
"""

from __future__ import annotations

import os
import queue
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from ..errors import ClusterError, ConfigError, cause_of
from ..linux.clock import boot_time_s
from ..sentence import Sentence
from ..worker import AgentSocket, sockets_to_agent
from .config import ArbiterConfig
from .etcd import Etcd, NoAnswer

#: Probe interval while idle.
LOOK_INTERVAL_S = 5.0


class ArbiterWorker:
    """Handles the agent's requests."""

    def __init__(self, prompt: AgentSocket, patient: AgentSocket) -> None:
        self._prompt = prompt
        self._patient = patient
        self._messages: queue.SimpleQueue[dict[str, Any] | None] = queue.SimpleQueue()
        self._etcd: Etcd | None = None
        self._reported: tuple[bool, str] | None = None  # etcd's availability, as last reported to the agent

    def run(self) -> None:
        """Serve both sockets until the agent closes one."""
        for channel, serve in ((self._prompt, self._messages.put), (self._patient, self._configure)):
            threading.Thread(target=self._read, args=(channel, serve), daemon=True).start()
        probe_at = boot_time_s()
        while True:
            try:
                message = self._messages.get(timeout=max(0.0, probe_at - boot_time_s()))
            except queue.Empty:
                self._try(self._probe)
            else:
                waiting = [message, *self._drain()]
                if None in waiting:
                    return
                for number, request in enumerate(waiting):
                    later = {other["verb"] for other in waiting[number + 1 :] if other}
                    if request and not (request["verb"] == "ask" and later & {"ask", "leave"}):
                        self._carry_out(request)
            probe_at = boot_time_s() + LOOK_INTERVAL_S

    def _read(self, channel: AgentSocket, serve: Callable[[dict[str, Any]], None]) -> None:
        while (message := channel.read()) is not None:
            serve(message)
        self._messages.put(None)

    def _configure(self, message: dict[str, Any]) -> None:
        """Apply the configuration, and report unusable certificate files immediately."""
        answer: dict[str, Any] = {"ok": True, "result": {}}
        try:
            etcd = Etcd(ArbiterConfig.from_json(message["arguments"]["stated"]))
            self._etcd = etcd
            etcd.context()
        except OSError as error:
            problem = ConfigError(
                f"The certificates for the arbiter cannot be used: {cause_of(error)}.",
                "Check HSMX_CLUSTER_ARBITER_CA, _CERTIFICATE and _KEY. The agent's user must be able "
                "to read the files.",
            )
            answer = {"ok": False, "error": problem.as_dict()}
        except ClusterError as error:
            answer = {"ok": False, "error": error.as_dict()}
        self._patient.write({"id": message["id"], "verb": message["verb"], **answer})
        self._messages.put({"verb": "look"})

    def _drain(self) -> Iterator[dict[str, Any] | None]:
        """Drain the queue, so that superseded requests can be skipped."""
        with suppress(queue.Empty):
            while True:
                yield self._messages.get_nowait()

    def _carry_out(self, message: dict[str, Any]) -> None:
        match message["verb"]:
            case "ask":
                arguments = message["arguments"]
                self._ask(arguments["turn"], arguments["key"], arguments["owner"], arguments["ttl_s"])
            case "leave":
                self._leave()
            case "look":
                self._try(self._probe)

    def _ask(self, turn: int, key: str, owner: str, ttl_s: int) -> None:
        at = boot_time_s()
        word = "silent"

        def hold() -> None:
            nonlocal word
            if self._etcd is None:
                raise NoAnswer(Sentence("its address is not configured yet"))
            word = "granted" if self._etcd.hold(key, owner, ttl_s) else "denied"

        self._try(hold)
        self._prompt.write({"event": "answer", "turn": turn, "word": word, "at": at})

    def _leave(self) -> None:
        """Release the key. Errors are left to the next probe."""
        if self._etcd is not None:
            with suppress(NoAnswer):
                self._etcd.leave()

    def _probe(self) -> None:
        if self._etcd is not None:
            self._etcd.look()

    def _try(self, work: Callable[[], None]) -> None:
        """Run a request, and report any change of etcd's availability to the agent."""
        try:
            work()
            now = True, ""
        except NoAnswer as error:
            now = False, error.message[:300]
        if self._etcd is not None and now != self._reported:
            self._reported = now
            self._prompt.write({"event": "seen", "answers": now[0], "text": now[1]})


def main() -> None:
    process = ArbiterWorker(*sockets_to_agent())
    try:
        process.run()
    finally:
        os._exit(0)  # the agent has gone: do not wait for other threads
