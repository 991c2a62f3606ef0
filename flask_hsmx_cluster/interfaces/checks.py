"""Warns of what else on this machine disturbs the shared ports: other network managers, and disabled forwarding."""

from collections.abc import Iterator, Sequence

from ..core.heartbeat import topology
from ..core.i18n.sentence import Sentence
from ..core.linux.ports import forwards
from ..core.settings.model import Settings
from ..errors import Finding
from .other_managers.detection import OtherNetworkManager

_UNMANAGE = Sentence("On both gateways, configure that program to leave the interface's other addresses alone.")
_REMEDIES = {
    "systemd-networkd": Sentence(
        "On both gateways, put KeepConfiguration=yes into [Network] of the interface's .network file. If there are "
        "routes, also put ManageForeignRoutes=no into [Network] of networkd.conf."
    ),
    "NetworkManager": Sentence(
        "On both gateways, put unmanaged-devices=interface-name:NAME into [keyfile] of a file in "
        "/etc/NetworkManager/conf.d, and run `nmcli general reload`."
    ),
}
_IGNORE_CARRIER = Sentence("On both gateways, configure that program not to wait for a carrier on this interface.")
_CARRIER_REMEDIES = {
    "systemd-networkd": Sentence(
        "On both gateways, put ConfigureWithoutCarrier=yes and IgnoreCarrierLoss=yes into [Network] of the "
        "interface's .network file, and RequiredForOnline=no into [Link]."
    ),
    "NetworkManager": Sentence(
        "On both gateways, put ignore-carrier=yes into a [device] section of its configuration."
    ),
}


def check_other_network_managers(managers: Sequence[OtherNetworkManager], routes: bool) -> Iterator[Finding]:
    """Warn of other programs that remove or add shared addresses.

    :param routes: whether the settings contain shared routes.
    """
    for manager in managers:
        if manager.removes:
            named = {"name": manager.name, "ports": _format_shortened_list(manager.removes)}
            text = (
                Sentence("%(name)s manages %(ports)s and removes addresses and routes that it has not set.", **named)
                if routes and manager.removes_routes
                else Sentence("%(name)s manages %(ports)s and removes addresses that it has not set.", **named)
            )
            yield Finding(
                "port_managed", text, _REMEDIES.get(manager.name, _UNMANAGE), "virtual_ips.0.port", blocking=False
            )
        if manager.needs_carrier:
            yield Finding(
                "link_needs_carrier",
                Sentence(
                    "%(name)s waits for a carrier on %(needs_carrier)s. If the other gateway is off, "
                    "this gateway takes minutes to boot.",
                    name=manager.name,
                    needs_carrier=_format_shortened_list(manager.needs_carrier),
                ),
                _CARRIER_REMEDIES.get(manager.name, _IGNORE_CARRIER),
                blocking=False,
            )
        if manager.lists:
            yield Finding(
                "address_listed",
                Sentence(
                    "The files of %(name)s list %(lists)s. After a boot, both gateways would have that address.",
                    name=manager.name,
                    lists=_format_shortened_list(manager.lists),
                ),
                Sentence("Remove it from these files on both gateways. The cluster sets it on the active gateway."),
                "virtual_ips.0.address",
                blocking=False,
            )


def check_forwarding(settings: Settings) -> Iterator[Finding]:
    """Warn of a port that sends router advertisements but does not forward packets."""
    for name in topology.build_advertisements(settings):
        if forwards(name, 6) is False:
            yield Finding(
                "not_forwarding",
                Sentence(
                    "%(name)s does not forward IPv6, so this gateway does not advertise itself as a router there.",
                    name=name,
                ),
                Sentence("Let the firmware set net.ipv6.conf.all.forwarding to 1 on this gateway."),
                blocking=False,
            )


def describe_manager(manager: OtherNetworkManager) -> str:
    """Return what a program does with the shared ports."""
    if manager.removes:
        return f"{manager.name} manages {_format_shortened_list(manager.removes)}, and takes foreign addresses away"
    if manager.lists:
        return f"{manager.name} lists {_format_shortened_list(manager.lists)}"
    if manager.managed:
        return f"{manager.name} manages {_format_shortened_list(manager.managed)}, and leaves foreign addresses"
    return f"{manager.name} leaves the shared ports alone"


def _format_shortened_list(names: Sequence[str]) -> str:
    first = ", ".join(names[:3])
    return Sentence("%(names)s and %(n)s more", names=first, n=len(names) - 3) if len(names) > 3 else first
