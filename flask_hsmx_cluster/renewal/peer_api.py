"""The request with which both gateways exchange their reports and their latest renewal."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Self, TypedDict

from ..core.i18n.sentence import add_translation_keys, restore_translatable_texts
from ..core.rpc.request import PeerRequest
from ..core.values import Json
from .steps import GatewayReport, Renewal

LatestRenewal = Annotated[Renewal, Renewal.from_dict] | None


class ReportReply(TypedDict):
    facts: GatewayReport
    guide: LatestRenewal


class ExchangeReports(PeerRequest[ReportReply], name="renewal", timeout_s=3.0):
    """Exchange the gateways' reports. With ``look``, the receiver first reads its certificate again."""

    look: bool = False
    facts: GatewayReport
    guide: LatestRenewal

    def to_json(self) -> Json:
        return dict(add_translation_keys(super().to_json()))

    @classmethod
    def from_json(cls, data: Mapping[str, object]) -> Self:
        return super().from_json(restore_translatable_texts(data, data.get("sentences")))
