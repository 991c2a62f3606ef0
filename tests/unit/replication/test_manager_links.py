"""The data leaves a link that carries no heartbeats, and comes back when it is sound."""

from flask_hsmx_cluster.replication.in_agent.links import (
    FORMER_ADDRESS_MAX_AGE_S,
    LINK_RECOVERY_DELAY_S,
    DataLinkSelector,
)

SYNC = "10.99.0.2"
BACKUP = "10.98.0.2"
BOTH = [SYNC, BACKUP]


def order(links: DataLinkSelector, now: float, sync: str = "up", backup: str = "up") -> list[str]:
    return links.order(BOTH, {SYNC: sync, BACKUP: backup}, now)


def test_replication_prefers_the_sync_link_over_other_links() -> None:
    assert order(DataLinkSelector(), 100.0) == BOTH


def test_link_that_is_or_was_recently_down_is_tried_last_for_replication() -> None:
    links = DataLinkSelector()
    assert order(links, 100.0, sync="down") == [BACKUP, SYNC]
    assert order(links, 100.0 + LINK_RECOVERY_DELAY_S - 0.1) == [BACKUP, SYNC]
    assert order(links, 100.0 + LINK_RECOVERY_DELAY_S) == BOTH


def test_order_of_replication_links_is_unchanged_if_all_links_are_down() -> None:
    links = DataLinkSelector()
    assert order(links, 100.0, sync="down", backup="down") == BOTH
    assert order(links, 101.0, sync="unknown", backup="down") == BOTH


def test_peers_former_addresses_keep_database_access_for_a_grace_period() -> None:
    links = DataLinkSelector()
    assert links.former_addresses("b", BOTH, [], 100.0) == []
    changed = ["10.97.0.2", BACKUP]
    assert links.former_addresses("b", changed, [], 101.0) == [SYNC]
    assert links.former_addresses("b", changed, ["10.95.0.2"], 102.0) == [SYNC, "10.95.0.2"], "its own word counts, too"
    assert links.former_addresses("b", changed, [], 100.0 + FORMER_ADDRESS_MAX_AGE_S) == ["10.95.0.2"]
    assert links.former_addresses("c", changed, [], 100.0 + FORMER_ADDRESS_MAX_AGE_S) == [], (
        "another gateway never had them"
    )
