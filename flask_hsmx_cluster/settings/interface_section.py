"""The section *Network interface* of the settings page."""

from ..core.i18n.translate import gettext as _
from ..core.settings import interfaces
from ..core.settings.json_form import (
    InterfaceJson,
)
from ..core.web.form_fields import Ports
from ..core.web.page import send
from ..errors import ClusterError
from . import interface_edit
from .api import InterfaceRow, ListPeerPorts
from .client import ClusterMemberSettings
from .forms import SettingsForm


def build_form_data(current: ClusterMemberSettings, ports: Ports) -> dict[str, object]:
    """Return the data of a :class:`SettingsForm` for its interfaces section."""
    return {
        "interfaces": [
            {"port": row.port, "mine": "\n".join(row.mine), "other": "\n".join(row.other), "apart": row.apart}
            for row in _build_page_rows(current, ports)[: interfaces.MAX_INTERFACES]
        ]
    }


def _build_page_rows(current: ClusterMemberSettings, ports: Ports) -> list[InterfaceRow]:
    """Return the rows of the interfaces table. If the page cannot show all rows, configured ports come first."""
    rows = interface_edit.build_interface_rows(current["settings"], current["node_id"], ports)
    return rows if len(rows) <= interfaces.MAX_INTERFACES else sorted(rows, key=lambda row: not row.stated)


def read_interface_entries_from_form(
    form: SettingsForm, current: ClusterMemberSettings, ports: Ports
) -> list[InterfaceJson]:
    """Return the interface settings that were entered in a valid form."""
    rows = [row.form.to_row() for row in form.interfaces]
    return interface_edit.build_interface_entries(current["settings"], current["node_id"], form.peer_id, rows, ports)


def fill_peer_addresses(form: SettingsForm, current: ClusterMemberSettings) -> list[tuple[str, str]]:
    """Fill the peer's empty address fields with its current addresses. Return messages as (category, text) pairs."""
    try:
        peer_ports = send(ListPeerPorts())["ports"]
    except ClusterError as error:
        return [("warn", f"{_(error.message)} {_(error.remedy)}")]
    names = [row.form.port.data for row in form.interfaces]
    fetched = interface_edit.match_peer_addresses(current["settings"], form.peer_id, names, peer_ports)
    filled = []
    notes = []
    for row in form.interfaces:
        port = row.form.port.data
        field = row.form.other
        addresses = "\n".join(fetched.addresses.get(port, ()))
        if addresses and not field.data:
            field.data = addresses
            field.render_kw = {"class": "hsmx-fetched"}
            filled.append(port)
        elif addresses and addresses.split() != field.data.replace(",", " ").split():
            notes.append(
                (
                    "warn",
                    _(
                        "%(port)s: your input was kept. The other gateway has %(addresses)s.",
                        port=port,
                        addresses=", ".join(addresses.split()),
                    ),
                )
            )
        elif addresses:
            notes.append(("ok", _("%(port)s: the other gateway has these addresses.", port=port)))
    if filled:
        notes.insert(0, ("ok", _("Filled in: %(ports)s. Nothing is saved yet.", ports=", ".join(filled))))
    notes += [("warn", text) for text in fetched.unmatched]
    return notes or [("warn", _("There is nothing to fill in."))]


def build_template_context(current: ClusterMemberSettings, ports: Ports, *, compare: bool = False) -> dict[str, object]:
    """Return the template context of the interfaces section.

    :param compare: whether to compare the settings with the current addresses of both gateways.
    """
    section: dict[str, object] = {
        "leased": interface_edit.list_ports_with_dynamic_addresses(ports),
        "crowded": interface_edit.list_ports_over_address_limit(ports),
        "cables": interface_edit.list_direct_link_ports(current["settings"], current["node_id"]),
        "left_out": len(_build_page_rows(current, ports)[interfaces.MAX_INTERFACES :]),
    }
    if compare:
        peer_ports, error = interface_edit.fetch_peer_ports(send)
        section["read_back"] = interface_edit.compare_configured_with_actual_addresses(
            current["settings"], current["node_id"], ports, peer_ports
        )
        section["unanswered"] = error
    return {"section": section}
