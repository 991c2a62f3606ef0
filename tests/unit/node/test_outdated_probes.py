"""An outage ends when guests are served again, and not when the last probe has noticed that."""

import pytest

from flask_hsmx_cluster.core.health.alarms import Alarm, AlarmRegistry
from flask_hsmx_cluster.core.health.outdated_probes import OutdatedProbeFilter
from flask_hsmx_cluster.services import api as services_api  # noqa: F401 - it declares the kinds of alarm
from flask_hsmx_cluster.uplink import api as uplink_api  # noqa: F401

PROBE = Alarm("guests_*", "critical", "DNS fails.", subject="DNS", recheck_s=9)
OFFLINE = Alarm("uplink_*", "critical", "Guests are not served.", subject="lan0")
HOURLY = PROBE._replace(recheck_s=3607)
GAVE_UP = OFFLINE._replace(severity="warning")
SNAPSHOT = {"alarms": [], "guest_path": {"ports": ["lan0"], "uplinks": ["wan0"], "served_s": {}}}


@pytest.mark.parametrize(
    ("phases", "withheld"),
    [
        ([(15, [OFFLINE]), (15, [OFFLINE, PROBE]), (5, [PROBE])], range(30, 35)),
        ([(30, [OFFLINE, PROBE]), (20, [PROBE])], range(30, 39)),
        ([(30, [OFFLINE, PROBE]), (20, [GAVE_UP, PROBE])], []),
        ([(60, [PROBE]), (30, [OFFLINE, PROBE]), (20, [PROBE])], []),
        ([(30, [PROBE])], []),
        ([(30, [OFFLINE, HOURLY]), (60, [HOURLY])], []),
    ],
    ids=["repaired", "it still fails", "guests gave up", "it failed before", "no outage", "it runs seldom"],
)
def test_a_failed_probe_is_withheld_only_from_the_end_of_its_outage_until_it_has_run_again(phases, withheld):
    registry = AlarmRegistry()
    probes = OutdatedProbeFilter(registry, lambda: SNAPSHOT)
    seen = []
    for now, alarms in enumerate(alarms for seconds, alarms in phases for _ in range(seconds)):
        registry.update(probes.select(alarms, now), now)
        if any(alarm.key not in registry for alarm in alarms):
            seen.append(now)
    assert seen == list(withheld)
