"""The requests between the gateways about conntrackd and guest checks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypedDict

from ..core.rpc.request import PeerRequest
from .api import GuestCheckStatus


@dataclass(frozen=True)
class ConntrackHealth:
    """The state of a gateway's conntrackd.

    :param hears: the peer's messages arrive.
    :param blocked: the kinds of links that carry heartbeats but nothing for conntrackd.
    """

    runs: bool
    hears: bool
    blocked: tuple[str, ...]


class ExchangeConntrackHealth(PeerRequest[ConntrackHealth], name="conntrack_report", timeout_s=2.0):
    """Report this gateway's :class:`ConntrackHealth`, and get the other gateway's."""

    runs: bool
    hears: bool
    blocked: tuple[str, ...]


class PeerGuestCheck(GuestCheckStatus):
    failed: bool  #: the gateway failed this check when it was active


class PeerGuestChecks(TypedDict):
    checks: dict[str, PeerGuestCheck]


class GetGuestChecks(PeerRequest[PeerGuestChecks], name="guest_checks", timeout_s=2.0):
    """Ask the passive gateway for the results of its guest checks, by name."""

    failing: bool = False  #: guests are not served at present
