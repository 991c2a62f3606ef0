"""Topics that their features do not declare yet."""

from __future__ import annotations

from ..core.health.topics import Topic
from ..sentence import Sentence

# settings/api.py
SETTINGS_TOPIC = Topic(
    "settings",
    Sentence("Open the settings"),
    view="index",
    query={"tab": "settings"},
    alarms=(
        "settings",
        "reference",
        "stale_wait",
        "conflict",
        "refused",
        "stray",
        "own_address",
        "port",
        "link",
        "address",
        "not_forwarding",
    ),
)
CONFLICT_TOPIC = Topic(
    "conflict", Sentence("Compare the settings"), view="conflict_page", alarms=("settings_conflict",)
)

# networks/api.py
NETWORKS_TOPIC = Topic(
    "networks",
    Sentence("Open IP aliases and networks"),
    view="networks",
    alarms=(
        "missing",
        "routes",
        "routing",
        "advertise",
        "other_router",
        "enslaved",
        "unreachable",
        "uplink",
        "sysctl",
        "proxy_arp",
        "virtual_mac",
    ),
)

# replication/api.py
DATA_TOPIC = Topic(
    "data",
    Sentence("Check the replication"),
    view="index",
    query={"_anchor": "hsmx-data"},
    alarms=("data", "database", "degraded", "stale", "wal", "apply", "not_following", "not_ready"),
)
VERIFY_TOPIC = Topic(
    "verify", Sentence("Compare the data"), view="verify_page", alarms=("data_differs", "data_unverified")
)
COVERAGE_TOPIC = Topic(
    "coverage", Sentence("Check the shared tables"), view="coverage", alarms=("scopes", "schema", "table", "column")
)

# replication/quarantine/api.py
QUARANTINE_TOPIC = Topic("quarantine", Sentence("Open quarantine"), view="quarantine", alarms=("quarantine",))

# services/api.py
SERVICES_TOPIC = Topic(
    "services",
    Sentence("Check the services"),
    view="index",
    query={"_anchor": "hsmx-services"},
    alarms=("services", "service", "hook", "hooks", "check", "guests", "standby", "conntrack"),
)

# files/api.py
FILES_TOPIC = Topic("files", Sentence("Check the files"), view="files", alarms=("files",))

# pppoe/api.py
PPPOE_TOPIC = Topic("pppoe", Sentence("Check the PPPoE connections"), view="pppoe", alarms=("pppoe",))

# firewall/api.py
FIREWALL_TOPIC = Topic("firewall", Sentence("Check the firewall rules"), view="firewall", alarms=("firewall",))

# notify/api.py
NOTIFICATIONS_TOPIC = Topic(
    "notifications", Sentence("Check the notifications"), view="notifications", alarms=("notify",)
)

# renewal/api.py
CERTIFICATES_TOPIC = Topic(
    "certificates", Sentence("Open certificates and upgrades"), view="renewal", alarms=("certificate",)
)

# rehearsal/api.py
REHEARSAL_TOPIC = Topic("rehearsal", Sentence("Open the rehearsal"), view="rehearsal", alarms=("rehearsal",))

# history/api.py
EVENTS_TOPIC = Topic("events", Sentence("Show the events"), view="events")

# peer/api.py
CREATE_TOPIC = Topic("create", Sentence("Create a cluster"), view="create_page")
PAIR_TOPIC = Topic("pair", Sentence("Show a pairing code"), view="pairing_code")
REPLACE_TOPIC = Topic("replace", Sentence("Replace %(name)s …", name=""), view="replace_page")
LEAVE_TOPIC = Topic(
    "leave", Sentence("Leave the cluster …"), view="leave_page", alarms=("replaced", "terms", "foreign_machine")
)
