"""Alarms are folded under their cause, and people are notified of the cause only."""

import itertools

import pytest

from flask_hsmx_cluster import features
from flask_hsmx_cluster.core.health.alarm_kinds import KINDS
from flask_hsmx_cluster.core.health.alarms import OUTLIVE_DELAY_S, RootCauseFilter
from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.core.node import peer_maintenance
from flask_hsmx_cluster.core.node import status as agent_status
from flask_hsmx_cluster.status.alarm_causes import assign_root_causes

features.load("api")
RESTORED = ("database_restored", "peer_database_restored")
WARNINGS = ("path_", "loss_", "restart", "files", "disk", "standby_", "routing_", "quarantine_", *RESTORED)
PORTS = {"sync": "sync0", "backup": "backup0", "service": "lan0", "lan0 (Ethernet)": "lan0"}


def alarm(key, **fields):
    severity = "warning" if key.startswith(WARNINGS) else "critical"
    return {"key": key, "severity": severity, "text": "", "remedy": "", "since_s": 1.0, **fields}


def causes(*keys, roles=("active", "passive"), maintenance="", since_s=600.0):
    """Return each alarm's cause. ``maintenance`` is ``own`` or ``peer``."""
    status = {
        "node": {
            "name": "A",
            "role": roles[0],
            "since_s": since_s,
            "maintenance_left_s": 60 if maintenance == "own" else None,
        },
        "peer": {"name": "B", "role": roles[1], "maintenance": maintenance == "peer"},
        "paths": [
            {"name": name, "kind": name, "port": port, "state": "down" if f"path_{name}" in keys else "up"}
            for name, port in PORTS.items()
        ],
        "services": {
            "guest_checks": [
                {"name": kind, "kind": kind, "port": "lan0"} for kind in ("portal", "dhcp", "dns", "uplink")
            ]
        },
        "guest_path": {"ports": ["lan0"], "uplinks": ["wan0"], "served_s": {}},
        "arbiter": {"port": "lan0"},
        "pppoe": [{"name": "fibre", "port": "wan0"}],
    }
    return {
        folded["key"]: folded["cause"]
        for folded in assign_root_causes([alarm(key, since_s=since_s) for key in keys], status)
    }


@pytest.mark.parametrize(
    "keys",
    [
        ("hold", "peer", "apply_stopped", "files_failed_portal"),
        ("restart", "degraded"),
        ("peer_carrier_wan0", "peer_pppoe"),
        ("missing_lan0", "path_service", "path_lan0 (Ethernet)", "guests_dhcp", "uplink_lan0"),
        ("carrier_wan0", "pppoe", "pppoe_fibre", "uplink_lan0", "guests_dns"),
        ("database", "data_problem", "standby_portal", "degraded", "peer_apply_stopped"),
        ("peer_apply_stopped", "peer_schema_column_missing", "degraded"),
        ("loss_service", "loss_lan0 (Ethernet)"),
        ("services", "service_DHCP"),
        ("state_disk", "disk", "conntrack", "files", "files_failed_portal"),
        ("carrier_lan0", "arbiter"),
        ("peer_carrier_lan0", "peer_arbiter"),
        ("routing_lan0", "standby_uplink"),
        ("peer_missing_lan0", "peer_guests_dhcp", "peer_uplink_lan0"),
    ],
    ids=lambda keys: keys[0],
)
def test_dependent_alarms_are_grouped_under_their_root_cause_in_any_order(keys):
    for order in itertools.permutations(keys):
        assert causes(*order) == {keys[0]: None, **dict.fromkeys(keys[1:], keys[0])}


@pytest.mark.parametrize(
    ("fault", "pause"),
    [("peer_carrier_lan0", "degraded"), ("carrier_lan0", "peer_degraded"), ("path_sync", "degraded")],
)
def test_a_short_pause_of_confirmed_writes_follows_from_what_has_moved_the_role_or_the_replication(fault, pause):
    assert causes(fault, pause, since_s=6)[pause] == fault
    assert causes(fault, pause, since_s=600)[pause] is None


@pytest.mark.parametrize(
    "keys",
    [
        ("carrier_lan1", "path_service", "path_sync"),
        ("peer", "stale", "quarantine_b", "wal_kept"),
        ("database", "guests_dhcp"),
        ("carrier_lan1", "arbiter"),
        ("unreachable_lan0", "unreachable_lan1"),  # each may need another remedy
        ("disk", "conntrack_full", "conntrack_events"),
        ("path_sync", "files_failed_portal"),
        ("routing_lan0", "uplink_lan0"),  # a warning would hide a critical alarm
        ("of_a_later_version", "peer_of_a_later_version"),
    ],
    ids=lambda keys: keys[0],
)
def test_independent_alarms_are_not_grouped(keys):
    assert causes(*keys) == dict.fromkeys(keys)


def test_every_grouped_alarm_leads_to_a_visible_root_cause():
    keys = {key.replace("*", "lan0") for kind in KINDS.values() for key in (kind.name, *kind.caused_by)}
    keys |= {f"peer_{key}" for key in keys}
    for absent in (set(), {"hold", "peer", "restart"}):
        folded = causes(*keys - absent)
        assert folded.keys() == keys - absent
        assert all(folded[cause] is None for cause in folded.values() if cause)


@pytest.mark.parametrize(("roles", "prefix"), [(("passive", "active"), ""), (("active", "passive"), "peer_")])
def test_upgraded_database_raises_only_one_warning_unless_its_resync_fails(roles, prefix):
    restored, unusable, failure = (prefix + key for key in ("database_restored", "database", "not_following"))
    assert causes(restored, unusable, failure, roles=roles) == {restored: None, unusable: restored, failure: None}


def test_alarm_about_an_unusable_database_stays_critical_on_the_active_gateway():
    assert causes("database_restored", "database") == {"database_restored": None, "database": None}


@pytest.mark.parametrize("key", ["database_configuration", "database_tls", "certificate", "of_a_later_version"])
def test_maintenance_is_the_cause_of_harmless_alarms_on_both_gateways(key):
    assert causes(key, roles=("passive", "active"), maintenance="own")[key] == "maintenance"
    assert causes(key, f"peer_{key}", maintenance="peer") == {
        "maintenance": None,
        key: None,
        f"peer_{key}": "maintenance",
    }


def test_maintenance_is_not_the_cause_of_the_active_gateways_faults():
    planned = ("peer_database", "degraded", "scopes_differ")
    real = ("service_DHCP", "conflict_lan0", "wal_kept", "peer_database_lost")
    assert causes(*planned[1:], *real, maintenance="peer") == {
        "maintenance": None,
        **dict.fromkeys(planned[1:], "maintenance"),
        **dict.fromkeys(real),
    }
    assert causes(planned[0], maintenance="peer")[planned[0]] == "maintenance"
    on_passive = causes("database", "stray", "peer_database", roles=("passive", "active"), maintenance="own")
    assert on_passive == {"maintenance": None, "database": "maintenance", "stray": None, "peer_database": None}


@pytest.mark.parametrize(
    ("roles", "maintenance"),
    [(("active", "unknown"), "own"), (("passive", "unknown"), "own"), (("passive", "unknown"), "peer")],
)
def test_maintenance_is_a_root_cause_only_while_the_other_gateway_is_active(roles, maintenance):
    assert causes("peer", "database", roles=roles, maintenance=maintenance) == {"peer": None, "database": None}


def selected(cause_filter, now, *alarms):
    return [entry["key"] for entry in cause_filter.select(alarms, now)]


def test_a_dependent_alarm_is_notified_only_if_it_outlives_its_cause():
    cause_filter = RootCauseFilter()
    assert selected(cause_filter, 0, alarm("peer"), alarm("degraded", cause="peer")) == ["peer"]
    assert selected(cause_filter, OUTLIVE_DELAY_S - 1, alarm("degraded")) == []
    assert selected(cause_filter, OUTLIVE_DELAY_S, alarm("degraded")) == ["degraded"]


def test_a_notified_alarm_is_not_cleared_when_it_is_grouped_under_a_cause():
    cause_filter = RootCauseFilter()
    assert selected(cause_filter, 0, alarm("degraded")) == ["degraded"]
    assert selected(cause_filter, 1, alarm("peer"), alarm("degraded", cause="peer")) == ["peer", "degraded"]


def test_planned_maintenance_sends_no_notification():
    assert not selected(
        RootCauseFilter(), 0, alarm("maintenance"), alarm("restart"), alarm("peer", cause="maintenance")
    )


def silent_peer(world, monkeypatch):
    """Stop B's heartbeats, and return the alarm causes that A shows."""
    snapshot = world.a.heartbeat.snapshot() | {"alarms": [alarm("peer")]}
    with monkeypatch.context() as patch:
        patch.setattr(world.a.heartbeat, "snapshot", lambda: snapshot)
        return {entry["key"]: entry["cause"] for entry in world.a.service.status()["alarms"]}


def test_notifier_gets_only_the_root_cause_alarm(world, monkeypatch):
    snapshot = world.a.heartbeat.snapshot() | {"alarms": [alarm("peer"), alarm("degraded")]}
    monkeypatch.setattr(world.a.heartbeat, "snapshot", lambda: snapshot)
    world.b.service.maintenance(on=True)
    assert world.a.agent.status.get_summary()["alarms"] == []
    world.b.service.maintenance(on=False)
    assert world.a.agent.status.get_summary()["alarms"] == []  # the peer gets a grace period to return
    monkeypatch.setattr(agent_status, "boot_time_s", lambda: boot_time_s() + OUTLIVE_DELAY_S)
    assert [entry["key"] for entry in world.a.agent.status.get_summary()["alarms"]] == ["peer"]


@pytest.mark.parametrize(
    ("since_s", "was_notified", "expected"),
    [(1.0, False, []), (OUTLIVE_DELAY_S, False, ["degraded"]), (1.0, True, ["degraded"])],
)
def test_degraded_mode_awaits_its_cause_during_a_migration(world, monkeypatch, since_s, was_notified, expected):
    status = world.a.agent.status
    monkeypatch.setattr(status, "list_own_alarms", lambda _snapshot: [alarm("degraded", since_s=since_s)])
    if was_notified:
        status.get_summary()
    monkeypatch.setattr(world.a.agent.managers[0], "is_migrating", lambda: True)
    assert [entry["key"] for entry in status.get_summary()["alarms"]] == expected


def test_unreachable_peer_counts_as_in_maintenance_until_its_maintenance_period_ends(world, monkeypatch):
    monkeypatch.setattr(peer_maintenance, "boot_time_s", lambda: 0.0)
    world.b.service.maintenance(on=True, duration_s=600)
    assert silent_peer(world, monkeypatch) == {"maintenance": None, "peer": "maintenance"}
    monkeypatch.setattr(peer_maintenance, "boot_time_s", lambda: 600.0)
    assert silent_peer(world, monkeypatch) == {"peer": None}


@pytest.mark.parametrize("end_is_lost", [False, True])
def test_a_gateway_that_dies_after_its_maintenance_raises_an_alarm(world, monkeypatch, end_is_lost):
    monkeypatch.setattr(peer_maintenance, "boot_time_s", lambda: 0.0)
    world.b.service.maintenance(on=True)
    world.cut = end_is_lost
    world.b.service.maintenance(on=False)
    if end_is_lost:
        monkeypatch.setattr(peer_maintenance, "boot_time_s", lambda: 5.0)
        heard = world.a.heartbeat.snapshot()
        heard["peer"] |= {"role": "passive", "maintenance": False}
        with monkeypatch.context() as patch:
            patch.setattr(world.a.heartbeat, "snapshot", lambda: heard)
            world.a.jobs()["alarms"][1]()
    assert silent_peer(world, monkeypatch) == {"peer": None}


@pytest.mark.parametrize("stopped", ["not_following", "peer_not_following"])
def test_between_two_migrations_the_stopped_replication_is_the_cause(stopped):
    assert causes("scopes_differ", stopped) == {stopped: None, "scopes_differ": stopped}
