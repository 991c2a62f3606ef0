"""The list of features. A feature is a folder, and imports only the core and the features above it in this list.

Each process loads one file of each feature that has it:

- ``api.py``, in every process, declares requests, the section of the status and the kinds of alarm.
- ``agent.py``, in the agent, has ``register(agent)``.
- ``web.py``, in the web app, has ``register(blueprint)``.
- ``rest.py``, in the web app, adds to the REST API what the declarations cannot say.
- ``participant.py``, in the services worker, follows the role.
- ``replicator_handlers.py``, in the replicator, has ``create_handlers(databases)``.
- ``titles.py``, in the web app and on the command line, gives its events a title.

A command loads only the module that ``cli/catalog.py`` names for it.
"""

from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Literal

FEATURES = (
    "settings",
    "replication",
    "replication.definitions",
    "replication.migration",
    "replication.verify",
    "backup",
    "quarantine",
    "services",
    "files",
    "archives",
    "sharing",
    "firewall",
    "interfaces",
    "network",
    "dhcp",
    "uplink",
    "pppoe",
    "notify",
    "renewal",
    "arbiter",
    "membership",
    "history",
    "rehearsal",
    "status",
)


def load(
    part: Literal["api", "agent", "web", "rest", "participant", "replicator_handlers", "titles"],
) -> list[ModuleType]:
    """Import the module of the given name from each feature that has one, and return the modules in feature order."""
    names = (f"{__package__}.{feature}.{part}" for feature in FEATURES)
    return [import_module(name) for name in names if find_spec(name)]
