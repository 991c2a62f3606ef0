"""``flask cluster ...``: everything that the pages can do, on the command line.

Each command prints text, or with ``--json`` the agent's answer as it is. An error is a sentence and its remedy on
the error output, or with ``--json`` also ``{"error": {...}}`` on the output; the exit code is then 1.
"""

from ..files import cli as files_cli
from ..firewall import cli as firewall_cli
from ..history import cli as history_cli
from ..installation import cli as installation_cli
from ..networks import cli as networks_cli
from ..notify import cli as notify_cli
from ..pppoe import cli as pppoe_cli
from ..rehearsal import cli as rehearsal_cli
from ..renewal import cli as renewal_cli
from ..replication import cli as replication_cli
from ..replication.migration import cli as migration_cli
from ..replication.quarantine import cli as quarantine_cli
from ..services import cli as services_cli
from ..settings import cli as settings_cli
from . import agent, operate
from .base import cluster

__all__ = [
    "agent",
    "cluster",
    "files_cli",
    "firewall_cli",
    "history_cli",
    "installation_cli",
    "migration_cli",
    "networks_cli",
    "notify_cli",
    "operate",
    "pppoe_cli",
    "quarantine_cli",
    "rehearsal_cli",
    "renewal_cli",
    "replication_cli",
    "services_cli",
    "settings_cli",
]
