"""Reads the agent's events from a cursor on, for the host's signals."""

from ..health.events import EventJson
from ..node.api import ListEvents
from ..rpc.client import ControlClient


class EventFeed:
    """Reads the events that follow a given event id (the cursor).

    Event ids restart after the store is repaired, and go back after a backup is restored.
    """

    def __init__(self, client: ControlClient, page_size: int) -> None:
        self._client = client
        self._page_size = page_size
        self._last: EventJson | None = None  # the event at the last returned cursor

    def read(self, after: int | None) -> tuple[list[EventJson], int]:
        """Return the events after a cursor, oldest first, and the next cursor.

        A cursor of None skips all existing events.
        """
        if after is None:
            return [], self._advance_cursor(self._client.send(ListEvents(limit=1))["events"])
        recorded_at = self._last["at"] if self._last and self._last["id"] == after else ""
        events = self._fetch_events_since(after)
        reused = any(event["id"] == after and recorded_at not in ("", event["at"]) for event in events)
        if events and not reused:
            unread = [event for event in events if event["id"] > after]
        else:
            events = self._fetch_events_since(0)
            unread = [event for event in events if event["at"] > recorded_at]
        return unread[::-1], self._advance_cursor(events)

    def _advance_cursor(self, events: list[EventJson]) -> int:
        self._last = events[0] if events else None
        return events[0]["id"] if events else 0

    def _fetch_events_since(self, first_id: int) -> list[EventJson]:
        """Return the events with this id or a higher one, newest first."""
        events: list[EventJson] = []
        before = None
        while page := self._client.send(ListEvents(limit=self._page_size, before=before))["events"]:
            events += [event for event in page if event["id"] >= first_id]
            before = page[-1]["id"]
            if before <= max(first_id, 1):
                break
        return events
