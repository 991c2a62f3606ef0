"""What this gateway says about itself while pairing."""

from __future__ import annotations

import time
from collections.abc import Sequence

from ..agent.cluster import Cluster
from ..core.health.ports import PortJson
from ..files.config import declared_files
from ..files.preflight import host_key
from ..preflight.checks import MIN_PROTOCOL, Facts
from ..preflight.cloned_image import digest
from ..version import PROTOCOL, __version__


def describe_self(cluster: Cluster, ports: Sequence[PortJson]) -> Facts:
    """Return the facts that this gateway sends while pairing."""
    revision_state = cluster.revision_state()
    return Facts(
        node_id=cluster.node_id,
        name=cluster.config.node_name,
        firmware=cluster.config.firmware_version,
        version=__version__,
        protocol=PROTOCOL,
        protocol_least=max(MIN_PROTOCOL, revision_state.applied.settings.protocol if revision_state else 0),
        http_port=cluster.config.http_port,
        heartbeat_port=cluster.config.heartbeat_port,
        wall_s=time.time(),
        in_cluster=revision_state is not None and cluster.has_peer(revision_state),
        ports=tuple(ports),
        machine=digest(cluster.machine_id()),
        host_key=digest(host_key(declared_files(cluster.config.files))),
    )
