"""Which alarms end "protected", and what the status says beside a healthy spare."""

from collections.abc import Iterator
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster, features
from flask_hsmx_cluster.core.health.alarm_kinds import KINDS, AlarmKind, identify
from flask_hsmx_cluster.core.health.alarms import add_peer_alarms
from flask_hsmx_cluster.core.health.verdict import HEADLINES, NOT_FULLY_PROTECTED, judge
from flask_hsmx_cluster.status.nagios import Level, evaluate_status
from flask_hsmx_cluster.status.text import describe_readiness
from flask_hsmx_cluster.testing import SimulatedPair
from tests.manual.reference import find_calls, read_calls

from .replies import alarm

#: Each kind that can be critical and has no risk, by the reason why the pair may stay protected.
CRITICAL_WITHOUT_RISK = {
    "On the active gateway the verdict counts the guests that it costs, and on the spare a proof fails.": (
        *("carrier_*", "enslaved_*", "missing_*", "refused", "unreachable_*", "unseen_*", "uplink_*", "guests_*"),
        *("dhcp_lease", "pppoe_*", "database_read_only", "stale_wait"),
    ),
    "The verdict is 'cannot tell' while it may cost guests.": ("conflict_*", "silence_*"),
    "A proof fails while it keeps the spare from serving. A failover cures it on the active gateway.": (
        *("check_*", "service_*", "services", "hooks_app", "routes", "state_disk"),
        *("database_*", "table_publication"),
    ),
    "The proof of the settings fails while the spare lacks them.": ("settings_undelivered", "settings_unfit"),
    "The proof of the roles or of the heartbeats fails.": (
        *("clone", "foreign_machine", "replaced", "settings_not_in_force"),
    ),
    "The other gateway is away or behind, so the proofs of the streams fail.": ("stale", "wal_kept"),
    "The proofs tell whether the remaining links suffice.": ("path_*",),
    "It matters only once the gateways have lost each other.": ("arbiter",),
    "Both gateways serve alike in spite of it.": ("certificate", "proxy_arp", "settings_not_reverted", "stray"),
    "Every row still replicates. A proof fails once that ends.": ("database_disk", "table_constraint"),
    "The spare has more files than the active gateway, and lacks none.": ("files_asks_*",),
    "Neither gateway has those rows, so a failover leaves none behind.": ("data_step_skipped",),
}


@pytest.fixture(scope="module")
def pair() -> Iterator[SimulatedPair]:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="6.0")
    HSMXCluster(app, permission=lambda action: True)
    with SimulatedPair(app) as pair:
        yield pair


def show_on_both(pair: SimulatedPair, *alarms: tuple[str, str], on: str = "passive") -> list[Any]:
    """Return the statuses of a ready pair in which one gateway has raised these alarms."""
    own = [alarm(key, severity, f"{key} fails.", "Mend it.") for key, severity in alarms]
    here, there = (pair.passive, pair.active) if on == "passive" else (pair.active, pair.passive)
    status = here.status() | {"verdict": None, "alarms": own}
    return [status, there.status() | {"verdict": None, "alarms": add_peer_alarms([], own, status["node"]["name"])}]


def test_a_kind_of_alarm_must_say_whether_it_ends_protected() -> None:
    with pytest.raises(TypeError, match="risk"):
        AlarmKind("ups", "UPS nearly empty")


@pytest.mark.slow
def test_each_critical_kind_that_leaves_the_pair_protected_has_a_reason() -> None:
    features.load("api")
    keys = {key for *_, key, call in read_calls("Alarm") if getattr(call.args[1], "value", "") != "warning"}
    # A blocking finding about the database becomes a critical alarm. Certificates have their key in a variable.
    keys |= {key for *_, key in find_calls("Finding") if key.startswith(("data_", "database_", "schema_", "table_"))}
    keys |= {"certificate", "second_database", "wal_kept"}
    critical = {identify(key.replace("*", "x")).kind for key in keys - {"peer_*", "table_view"}}  # that only warns
    named = sorted(name for names in CRITICAL_WITHOUT_RISK.values() for name in names)
    assert sorted(kind.name for kind in critical if not kind.risk) == named


@pytest.mark.parametrize("on", ["active", "passive"])
@pytest.mark.parametrize(
    ("key", "answer"),
    [
        *((key, "stop replication") for key in ("schema_column_differs", "schema_column_more", "schema_partition")),
        ("column_missing", "stop replication"),
        *((key, "stay behind") for key in ("scopes_differ", "data_unshared", "kept_local", "undecided_tables")),
        *((key, "stay behind") for key in ("table_waits", "table_missing", "table_copying", "table_under_view")),
        *((key, "stay behind") for key in ("table_kind", "table_identity", "table_rows", "table_trigger")),
        *((key, "stay behind") for key in ("apply_stopped", "not_following", "data_differs", "second_database")),
        ("definitions_differ", "behave differently"),
    ],
)
def test_a_warning_about_data_ends_protected_on_both_gateways_and_blames_no_spare(
    pair: SimulatedPair, key: str, answer: str, on: str
) -> None:
    statuses = show_on_both(pair, ("certificate", "critical"), (key, "warning"), on=on)
    assert len({judge(status)["cause"] for status in statuses}) == 1
    for status in statuses:
        verdict = judge(status)
        assert (verdict["state"], verdict["text"]) == ("unprotected", NOT_FULLY_PROTECTED)
        assert verdict["alarm"].removeprefix("peer_") == key
        assert answer in describe_readiness(status)[1]


def test_the_verdict_raises_no_warning_to_a_monitors_critical_level(pair: SimulatedPair) -> None:
    for status in show_on_both(pair, ("schema_column_more", "warning")):
        assert evaluate_status(status)[0] == Level.WARNING


@pytest.mark.parametrize(
    ("key", "severity", "state"),
    [
        ("from_a_later_version", "critical", "protected"),
        ("indexes_differ", "warning", "protected"),
        ("table_view", "warning", "protected"),
        ("table_constraint", "critical", "protected"),
        ("table_large_objects", "warning", "protected"),  # such as an audit table's column of the type oid
        ("table_large_objects", "critical", "unprotected"),
    ],
)
def test_an_alarm_that_costs_no_rows_leaves_the_pair_protected(
    pair: SimulatedPair, key: str, severity: str, state: str
) -> None:
    for status in show_on_both(pair, (key, severity)):
        assert judge(status)["state"] == state
        assert (describe_readiness(status)[1] == "Yes.") == (state == "protected")


@pytest.mark.parametrize(
    ("failing", "headline"),
    [
        (["data_equal"], NOT_FULLY_PROTECTED),
        (["database_tables"], NOT_FULLY_PROTECTED),
        (["kept_local"], NOT_FULLY_PROTECTED),
        (["data_equal", "health"], HEADLINES["unprotected"]),
    ],
)
def test_the_headline_misses_a_spare_only_if_more_than_its_data_fails(
    pair: SimulatedPair, failing: list[str], headline: str
) -> None:
    for status in show_on_both(pair):
        proofs = [{"key": key, "gateway": "", "state": "failed"} for key in failing]
        status["readiness"] = {"ready": False, "reasons": ["It fails."], "proofs": proofs}
        assert (judge(status)["text"], judge(status)["cause"]) == (headline, "It fails.")


@pytest.mark.parametrize("key", ["app_not_loaded", "web_app", "terms"])
def test_a_spare_that_cannot_serve_is_missing_even_if_its_tables_differ_too(pair: SimulatedPair, key: str) -> None:
    for status in show_on_both(pair, ("schema_column_differs", "critical"), (key, "warning")):
        assert judge(status)["text"] == HEADLINES["unprotected"]


def test_no_delay_keeps_the_verdict_waiting_for_more_than_half_a_minute() -> None:
    features.load("api")
    assert max(kind.delay_s for kind in KINDS.values() if kind.risk) <= 30
