"""Reports the own addresses of both gateways, for the REST API and the command line."""

from collections.abc import Sequence

from ..core.health.ports import PortJson
from ..core.values import write
from ..errors import ClusterError
from ..settings import interface_edit
from ..settings.client import ClusterMemberSettings, get_peer_id
from .api import InterfaceReport


def build_report(
    current: ClusterMemberSettings,
    ports: Sequence[PortJson],
    peer_ports: Sequence[PortJson] | None,
    error: ClusterError | None = None,
) -> InterfaceReport:
    """Return the configured addresses, the current ones, and those that fetching would fill in.

    :param error: why the other gateway's ports are not known.
    """
    rows = interface_edit.build_interface_rows(current["settings"], current["node_id"], ports)
    peer = interface_edit.match_peer_addresses(
        current["settings"], get_peer_id(current), [row.port for row in rows], peer_ports or []
    )
    return InterfaceReport(
        interfaces=rows,
        read_back=interface_edit.compare_configured_with_actual_addresses(
            current["settings"], current["node_id"], ports, peer_ports
        ),
        fetched=peer.addresses,
        unmatched=list(peer.unmatched) if peer_ports is not None else [],
        unanswered=write(error.as_dict()) if error else None,
    )
