"""The requests that the two agents send each other about their definitions."""

from typing import Annotated, Final

from ...core.rpc.request import PeerRequest
from ...core.values import max_length
from .worker_api import Buckets, DetailsPage, Digest, Names, Page, SummaryReply, Waiting

#: So many fingerprints fit into a message.
MAX_ACCEPTED: Final = 30_000


class PeerSummarize(Waiting, PeerRequest[SummaryReply], name="definitions_summary", timeout_s=3.0, direct=True):
    """Ask for the digests of the other gateway's definitions."""


class PeerListDefinitions(Buckets, PeerRequest[Page], name="definitions_list", timeout_s=10.0):
    """Ask for the other gateway's definitions in the first of these buckets."""


class PeerGetDetails(Names, PeerRequest[DetailsPage], name="definitions_details", timeout_s=10.0):
    """Ask for the details of the first of these objects on the other gateway."""


class PeerAccept(PeerRequest[None], name="definitions_accept", timeout_s=10.0):
    """Tell the other gateway which differences are accepted from now on."""

    fingerprints: Annotated[list[Digest], max_length(MAX_ACCEPTED)]
