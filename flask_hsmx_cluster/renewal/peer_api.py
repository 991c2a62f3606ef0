"""The request with which both gateways exchange their reports and their latest renewal."""

from typing import Annotated, TypedDict

from ..core.rpc.request import PeerRequest, SentenceArguments
from .steps import GatewayReport, Renewal

LatestRenewal = Annotated[Renewal, Renewal.from_dict] | None


class ReportReply(TypedDict):
    facts: GatewayReport
    guide: LatestRenewal


class ExchangeReports(SentenceArguments, PeerRequest[ReportReply], name="renewal", timeout_s=3.0):
    """Exchange the gateways' reports. With ``look``, the receiver first reads its certificate again."""

    look: bool = False
    facts: GatewayReport
    guide: LatestRenewal
