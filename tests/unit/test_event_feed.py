"""The cursor of the host's signals, also when the node store is replaced."""

import pytest

from flask_hsmx_cluster.core.web.event_feed import EventFeed


class Agent:
    def __init__(self):
        self.events = []
        self.clock = 0

    def record(self, count):
        for _ in range(count):
            self.clock += 1
            self.events.append({"id": len(self.events) + 1, "at": f"{self.clock:05}"})
        return self.events[-count:]

    def send(self, request):
        older = [event for event in reversed(self.events) if event["id"] < (request.before or 10**9)]
        return {"events": older[: request.limit]}


@pytest.fixture
def agent():
    agent = Agent()
    agent.record(7)
    return agent


def test_each_new_event_is_read_once_in_order(agent):
    feed = EventFeed(agent, page_size=3)
    assert feed.read(None) == ([], 7)
    recorded = agent.record(8)
    assert feed.read(7) == (recorded, 15)
    assert feed.read(15) == ([], 15)


@pytest.mark.parametrize("count", [2, 7, 20])
def test_event_feed_reads_every_event_after_the_store_was_repaired(agent, count):
    feed = EventFeed(agent, page_size=3)
    _, cursor = feed.read(None)
    agent.events.clear()
    recorded = agent.record(count)
    assert feed.read(cursor) == (recorded, count)


def test_event_feed_repeats_no_event_after_a_backup_is_restored(agent):
    feed = EventFeed(agent, page_size=3)
    _, cursor = feed.read(None)
    del agent.events[4:]
    recorded = agent.record(1)
    assert feed.read(cursor) == (recorded, 5)


def test_event_cursor_from_another_process_still_works_after_a_store_repair(agent):
    assert EventFeed(agent, page_size=3).read(500) == (agent.events, 7)
