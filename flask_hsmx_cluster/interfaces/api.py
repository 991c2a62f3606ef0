"""The request about the gateways' own addresses."""

from __future__ import annotations

from typing import TypedDict

from ..core.rpc.request import WebRequest
from ..core.values import named


class InterfaceRow(TypedDict):
    """Both gateways' own addresses on one port. ``stated`` is true if the settings have an entry for the port."""

    port: str
    mine: list[str]
    other: list[str]
    apart: bool
    stated: bool


class AddressComparison(TypedDict):
    """A gateway's addresses on a port, beside those in the settings. ``present`` is None if they are unknown."""

    port: str
    gateway: str
    wanted: list[str]
    present: list[str] | None
    ok: bool | None
    text: str


class PeerError(TypedDict):
    code: str
    message: str
    remedy: str


@named("Interfaces")
class InterfaceReport(TypedDict):
    """The configured and the current own addresses of both gateways.

    ``fetched`` holds the peer's addresses by port. If the peer did not answer, ``unanswered`` holds the error.
    """

    interfaces: list[InterfaceRow]
    read_back: list[AddressComparison]
    fetched: dict[str, list[str]]
    unmatched: list[str]
    unanswered: PeerError | None


class GetInterfaces(WebRequest[InterfaceReport], name="interfaces", rest="GET interfaces"):
    """Own addresses of both gateways."""
