"""The settings in their JSON form, which pages and commands edit. :mod:`.model` has the meaning of each field."""

from typing import Annotated, Literal, NotRequired, TypedDict

from ..values import Json, named, read


class NodeJson(TypedDict):
    node_id: str
    name: str


class VirtualIPJson(TypedDict):
    address: str
    port: str
    off_subnet: NotRequired[bool]
    virtual_mac: NotRequired[bool]


@named("LinkEnd")
class LinkEndJson(TypedDict):
    port: str
    address: str


class LinkJson(TypedDict):
    kind: Literal["sync", "backup", "service"]
    ends: dict[str, LinkEndJson]


class AdvancedSettingsJson(TypedDict, total=False):
    heartbeat_ms: int
    ping_pongs: int
    lease_s: int
    boot_hold_s: int
    announce_refresh_s: int
    stale_wait_s: int | None
    references: list[str]
    preferred: str
    preferred_delay_min: int


class NetworkJson(TypedDict):
    address: str
    port: str
    name: NotRequired[str]
    advertise: NotRequired[str]
    dns: NotRequired[str | None]


class AliasJson(TypedDict):
    address: str
    port: str
    note: NotRequired[str]


class RouteJson(TypedDict):
    destination: str
    via: str
    port: NotRequired[str | None]


class PppoeConnectionJson(TypedDict, total=False):
    name: str
    port: str
    user: str
    password: str
    service: str
    concentrator: str
    mtu: int
    default_route: bool
    enabled: bool


class InterfaceJson(TypedDict):
    port: str
    addresses: dict[str, list[str]]
    apart: NotRequired[bool]


class NotificationTargetJson(TypedDict, total=False):
    name: str
    kind: str
    address: str
    user: str
    password: str
    security: str
    sender: str
    recipients: list[str]
    fingerprint: str
    least: str
    repeat_min: int
    remind_h: int
    enabled: bool


@named("Settings")
class SettingsJson(TypedDict):
    cluster_id: str
    nodes: list[NodeJson]
    virtual_ips: list[VirtualIPJson]
    links: list[LinkJson]
    advanced: AdvancedSettingsJson
    networks: NotRequired[list[NetworkJson]]
    aliases: NotRequired[list[AliasJson]]
    routes: NotRequired[list[RouteJson]]
    pppoe: NotRequired[list[PppoeConnectionJson]]
    interfaces: NotRequired[list[InterfaceJson]]
    notify: NotRequired[list[NotificationTargetJson]]


class RevisionJson(TypedDict):
    """A signed revision of the settings; see :class:`.revisions.Revision`."""

    number: int
    parent: str
    merged: str
    author: str
    author_name: str
    changed_at: str
    settings: SettingsJson
    key_id: int
    signature: str


class RevisionOfferJson(TypedDict):
    """The revisions that a gateway sends to its peer; see :class:`.revisions.RevisionOffer`."""

    applied: RevisionJson
    lineage: list[str]
    conflict: RevisionJson | None


def require_json_object(data: object) -> Json:
    """Check only that an argument is a JSON object. The request's handler validates the content."""
    return read(Json, data)


#: The type of a request argument that carries the cluster settings.
SettingsArgument = Annotated[SettingsJson, require_json_object]
