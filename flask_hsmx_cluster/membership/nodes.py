"""Adds a gateway and its ends of the links to the settings, and removes one."""

from collections.abc import Mapping
from dataclasses import replace

from ..core.i18n.sentence import Sentence
from ..core.settings import interfaces as interfaces_config
from ..core.settings.model import LINK_KINDS, PREFERRED_DELAY_MIN, Link, LinkEnd, LinkKind, Node, Settings
from ..core.values import read
from ..errors import ChecksFailed, Finding

Ends = Mapping[LinkKind, LinkEnd]


def parse_link_endpoints(data: object) -> dict[LinkKind, LinkEnd]:
    """Parse a gateway's port and address for each link from JSON data.

    :raises ChecksFailed: they are malformed; the finding names the field.
    """
    if not isinstance(data, dict) or not set(data) <= set(LINK_KINDS):
        raise ChecksFailed(
            [
                Finding(
                    "malformed",
                    Sentence("The links' interfaces and addresses are invalid."),
                    Sentence("Give an interface and an address for each link: sync, backup, service."),
                )
            ]
        )
    ends: dict[LinkKind, LinkEnd] = {}
    for kind in LINK_KINDS:
        end = data.get(kind)
        if end is None:
            continue
        try:
            ends[kind] = read(LinkEnd, end)
        except ValueError:
            raise ChecksFailed(
                [
                    Finding(
                        "address",
                        Sentence("The %(kind)s link's interface or address is invalid.", kind=kind),
                        Sentence("Enter an interface and an address with prefix length, for example 192.0.2.10/24."),
                        f"ends.{kind}.address",
                    )
                ],
            ) from None
    return ends


def add_node(settings: Settings, node: Node, ends: Ends) -> Settings:
    """Return the settings with a second gateway added, including its port and address on each link."""
    others = tuple(member for member in settings.nodes if member.node_id != node.node_id)
    links = {link.kind: {key: end for key, end in link.ends.items() if key != node.node_id} for link in settings.links}
    for kind, end in ends.items():
        links.setdefault(kind, {})[node.node_id] = end
    return replace(
        settings,
        nodes=(*others, node),
        links=tuple(Link(kind, links[kind]) for kind in LINK_KINDS if kind in links),
    )


def remove_node_from_settings(settings: Settings, node_id: str) -> Settings:
    """Return the settings with a gateway removed, including its ports and addresses."""
    return replace(
        settings,
        nodes=tuple(node for node in settings.nodes if node.node_id != node_id),
        links=tuple(
            Link(link.kind, {key: end for key, end in link.ends.items() if key != node_id}) for link in settings.links
        ),
        interfaces=interfaces_config.remove_node_addresses(settings.interfaces, node_id),
        advanced=replace(settings.advanced, preferred="", preferred_delay_min=PREFERRED_DELAY_MIN.default),
    )
