"""What the page says of the data, in each state."""

import re
from html import unescape
from typing import Any

import pytest

from flask_hsmx_cluster.core.health.text import SIGNS
from flask_hsmx_cluster.core.i18n.formats import format_size
from flask_hsmx_cluster.replication.text import describe

from .conftest import PREFIX
from .real_agent import RealAgent
from .replies import data_status, make_follower_status

COPIES = "Copying the other gateway's data"
STATES: dict[str, tuple[str, Any, str, str]] = {
    "synchronous": ("active", data_status(), "ok", "Every write is confirmed by both gateways."),
    "degraded": (
        "active",
        data_status(synchronous=False, degraded_since_s=725.0),
        "bad",
        "For 12 min 5 s, writes have been confirmed by this gateway only.",
    ),
    "degraded, and slowed": (
        "active",
        data_status(
            synchronous=False,
            degraded_since_s=9.0,
            follower={**data_status()["follower"], "lag_bytes": 3 << 20, "brake_ms": 16},
        ),
        "bad",
        "gateway only. Writes are throttled by 16 ms each so that gateway-b can catch up (3.0 MB left).",
    ),
    "being filled": (
        "active",
        data_status(
            synchronous=False,
            degraded_since_s=725.0,
            follower={**data_status()["follower"], "streaming": False, "filled": False},
        ),
        "info",
        "The initial copy to gateway-b is in progress.",
    ),
    "a moment": ("active", data_status(synchronous=False), "warn", "are currently confirmed by this gateway only."),
    "by choice": (
        "active",
        data_status(synchronous=False, wants_synchronous=False),
        "info",
        "by this gateway only: replication is configured as asynchronous.",
    ),
    "by choice, alone": (
        "active",
        data_status(synchronous=False, wants_synchronous=False, follower=None),
        "bad",
        "gateway-b receives no changes from this gateway.",
    ),
    "read-only": ("active", data_status(writable=False), "bad", "This gateway's database refuses writes."),
    "follows": ("passive", make_follower_status(), "ok", "This gateway replicates from gateway-b."),
    "begins": (
        "passive",
        make_follower_status(step="", under_way=True),
        "info",
        "Replication from gateway-b is starting.",
    ),
    "rejoins": (
        "passive",
        make_follower_status(step="Replacing changed rows", under_way=True),
        "info",
        "The resync with gateway-b is in progress. Replacing changed rows.",
    ),
    "copies": (
        "passive",
        make_follower_status(step=COPIES, done=1200, total=50000, copying=True, under_way=True),
        "info",
        "The initial copy is in progress. Copying the other gateway's data.",
    ),
    "failed": (
        "passive",
        make_follower_status(step=COPIES, error="The disk is full"),
        "bad",
        "This gateway does not replicate from gateway-b: The disk is full",
    ),
    "cut": (
        "passive",
        data_status(
            synchronous=False,
            follower=None,
            streams=[
                {"name": "hsmx_cluster", "enabled": True, "worker_pid": None, "origin_lsn": "0/0", "error_count": 3}
            ],
        ),
        "warn",
        "This gateway currently receives no changes from gateway-b.",
    ),
    "not yet": ("passive", data_status(synchronous=False, follower=None), "warn", "replicate from gateway-b yet."),
    "problem": (
        "active",
        data_status(problem="PostgreSQL does not answer.", remedy="Start it."),
        "bad",
        "cannot be replicated: PostgreSQL does not answer.",
    ),
    "set-up": (
        "active",
        {
            "set_up": False,
            "problem": "",
            "remedy": "",
            "synchronous": False,
            "degraded_since_s": None,
            "follower": None,
        },
        "info",
        "is being set up",
    ),
    "no cluster in force": ("standalone", data_status(follower=None), "warn", "until the cluster settings are"),
}


def data_section(client: Any) -> str:
    """Return the status page's replication section, fetched as the page's script fetches it."""
    part: str = client.get(PREFIX + "/status.json?parts=1").json["parts"]["data"]
    return strip_tags(part)


def strip_tags(html: str) -> str:
    """Return a page without the markup around durations that count in the browser."""
    return unescape(re.sub(r'<span data-(?:age|left)="[^"]*">(.*?)</span>', r"\1", html))


def set_data_status(agent: RealAgent, role: str, data: Any) -> None:
    agent.amend("status", data={"quarantine": [], **data}, node={"role": role})
    if role == "passive":
        agent.amend("status", peer={"role": "active"})


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
def test_each_replication_state_has_an_icon_and_a_description(client: Any, paired: RealAgent, state: str) -> None:
    role, data, kind, text = STATES[state]
    paired.amend("status", node={"since_s": 600.0})
    set_data_status(paired, role, data)
    part = data_section(client)
    assert text in part
    assert f"hsmx-message hsmx-{kind}" in part
    assert f">{SIGNS[kind]}</span>" in part
    assert text in strip_tags(client.get(PREFIX + "/").text)
    if kind == "bad":
        assert describe(paired.status()).remedy in part  # type: ignore[union-attr]
    for other in {case[3] for case in STATES.values()} - {text}:
        assert other not in part


@pytest.mark.slow
def test_the_data_section_is_omitted_without_a_shared_database(client: Any, paired: RealAgent) -> None:
    assert data_section(client).strip() == ""
    page = client.get(PREFIX + "/").text
    assert 'id="hsmx-data"' not in page
    assert "Only the addresses are shared" in page
    paired.amend("status", data=data_status())
    page = client.get(PREFIX + "/").text
    assert 'id="hsmx-data"' in page
    assert "Only the addresses" not in page
    assert "Files are not replicated" in page


def test_a_gateway_without_a_peer_is_not_reported_as_degraded(client: Any, alone: RealAgent) -> None:
    alone.amend("status", data=data_status(synchronous=False))
    assert "no other gateway has joined" in data_section(client)


@pytest.mark.slow
def test_status_does_not_warn_of_a_read_only_database_right_after_a_takeover(paired: RealAgent) -> None:
    paired.amend("status", data=data_status(writable=False))
    status = paired.status()
    status["node"]["since_s"] = 0.4
    assert "refuses" not in describe(status).text  # type: ignore[union-attr]


@pytest.mark.parametrize(
    ("done", "total", "element", "text"),
    [
        (0, 0, "", ""),
        (1200, 0, "", "1,200 rows so far"),
        (1200, 50000, ' value="1200" max="50000"', "1,200 of 50,000"),
        (0, 50000, ' value="0" max="50000"', "0 of 50,000 rows"),
    ],
)
def test_initial_copy_progress_bar_shows_the_row_count_reported_by_the_agent(
    client: Any, paired: RealAgent, done: int, total: int, element: str, text: str
) -> None:
    set_data_status(
        paired, "passive", make_follower_status(step=COPIES, done=done, total=total, copying=True, under_way=True)
    )
    part = data_section(client)
    assert re.search(rf'<progress aria-label="Initial copy"{element}></progress> <span>{text}', part)


def test_a_replication_error_is_shown_with_its_remedy(client: Any, paired: RealAgent) -> None:
    set_data_status(
        paired, "passive", make_follower_status(error="No column colour.", remedy="Migrate gateway-a.", step="")
    )
    assert "No column colour." in data_section(client)
    assert "Migrate gateway-a." in data_section(client)
    assert "check PostgreSQL on both" not in data_section(client)


def test_copy_progress_shows_tables_bytes_and_time_if_known(client: Any, paired: RealAgent) -> None:
    known = {"tables_done": 3, "tables": 9, "done_bytes": 3 << 29, "total_bytes": 3 << 30, "left_s": 95.0}
    going = make_follower_status(step=COPIES, copying=True, done=1200, total=50000, under_way=True, **known)
    set_data_status(paired, "passive", going)
    assert "1,200 of 50,000 rows · 3 of 9 tables · 1.5 GB of 3.0 GB · about 1 min 35 s left" in data_section(client)


WAITS = {"in_step_at": "2030-05-06T07:08:09+00:00", "waits": True, "left_s": 47.2}


@pytest.mark.parametrize(
    ("role", "stale", "text"),
    [
        ("active", WAITS, "Writes wait for at most 47 s."),
        ("active", WAITS, "07:08 UTC, and the data on gateway-b may be newer."),
        ("active", {**WAITS, "left_s": None}, "Writes wait for the data of gateway-b."),
        ("active", {**WAITS, "in_step_at": ""}, "The age of its data is unknown"),
        ("active", {**WAITS, "waits": False}, "Its data is from 6 May 2030"),
    ],
)
def test_stale_data_is_reported_on_the_status_page(
    client: Any, paired: RealAgent, role: str, stale: Any, text: str
) -> None:
    paired.amend("status", node={"role": role})
    paired.amend("status", data=data_status(synchronous=False, stale=stale))
    part = data_section(client)
    assert text in part
    assert "hsmx-bad" in part
    assert describe(paired.status()).remedy


def test_status_shows_how_much_wal_is_retained_for_the_peer(client: Any, paired: RealAgent) -> None:
    paired.amend("status", data=data_status())
    assert "<dt>Changes kept for gateway-b:</dt><dd>16 MB</dd>" in data_section(client)
    set_data_status(paired, "passive", make_follower_status())
    assert "Changes kept" not in data_section(client)


def test_markup_in_the_data_status_is_escaped(client: Any, paired: RealAgent) -> None:
    paired.amend("status", data=data_status(problem="<script>alert(1)</script>"))
    assert "<script>alert" not in client.get(PREFIX + "/").text


def test_the_agents_readiness_text_is_shown_unchanged(client: Any, paired: RealAgent) -> None:
    paired.amend("status", data=data_status(synchronous=False, degraded_since_s=60.0))
    assert "Yes." in client.get(PREFIX + "/status.json?parts=1").json["parts"]["readiness"]


@pytest.mark.parametrize(
    ("count", "text"),
    [(-1, "0 B"), (512, "512 B"), (1536, "1.5 kB"), (16 << 20, "16 MB"), (3 << 29, "1.5 GB"), (1 << 52, "4096 TB")],
)
def test_sizes_are_formatted_in_postgresql_units(count: int, text: str) -> None:
    assert format_size(count) == text
