"""The requests about the membership and the paths' MTU that one agent sends to the other with the cluster key."""

from typing import Annotated, TypedDict

from ..core.rpc.request import PeerRequest
from ..core.values import between

#: The largest IP packet, in bytes.
MAX_MTU = 65535

_Size = Annotated[int, between(1, MAX_MTU)]
#: The sender's MTU and the largest probe that arrived, by path.
MtuReadings = dict[str, tuple[_Size, _Size]]


class JoinConfirmation(TypedDict):
    member: bool


class ConfirmJoin(PeerRequest[JoinConfirmation], name="joined", timeout_s=4.0, from_strangers=True):
    """Ask the inviter whether it has committed the join, after the commit reply was lost."""

    digest: str


class AnnounceLeave(PeerRequest[None], name="left"):
    """Tell the other gateway that this one has left, so that it continues alone."""


class SentProbes(TypedDict):
    """The reply to a request for MTU probes.

    ``sent`` is the MTU of each probed path. ``found`` holds the replying gateway's own measurements.
    """

    sent: dict[str, _Size]
    found: MtuReadings


class SendMtuProbes(PeerRequest[SentProbes], name="probe_mtu", timeout_s=4.0, direct=True):
    """Ask the peer to send MTU probes, with one token per path. ``found`` holds the caller's own readings."""

    tokens: dict[str, bytes]
    found: MtuReadings
