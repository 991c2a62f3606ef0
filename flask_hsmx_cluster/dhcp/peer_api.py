"""The requests with which the gateways share the lease."""

from dataclasses import dataclass
from typing import Annotated

from ..core.rpc.request import PeerRequest
from ..core.values import between
from .lease import Lease


@dataclass(frozen=True)
class LeaseReport:
    """The provider's latest answer that a gateway knows. It has an age, because the gateways' clocks may differ.

    :param age_s: None if the gateway knows no answer.
    """

    lease: Lease | None
    age_s: Annotated[float, between(0, 1e10)] | None


class GetLease(PeerRequest[LeaseReport], name="dhcp_lease", timeout_s=2.0, direct=True):
    """Ask the other gateway for the provider's latest answer."""


class AnnounceLease(PeerRequest[None], name="dhcp_news", timeout_s=2.0):
    """Tell the other gateway that there is a new answer to fetch."""
