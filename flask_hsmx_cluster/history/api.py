"""The requests about incidents, graphs and the support file."""

from __future__ import annotations

from typing import Annotated

from ..core.rpc.request import ControlRequest, WebRequest
from ..core.rpc.schema import Description
from ..values import Json, between, matches, one_of
from .config import INCIDENT_ID, SPANS, SUPPORT_PARTS

SpanName = Annotated[str, one_of(*SPANS)]


class GetHistory(ControlRequest[Json], name="history", timeout_s=10, rest="GET history"):
    """Roles and incidents of both gateways over a time span."""

    span: SpanName = "day"
    limit: Annotated[int, between(0, 100)] = 50
    before: Annotated[int, between(1, 2**62), Description("The key `before` of the previous answer.")] | None = None


class GetIncident(ControlRequest[Json], name="incident", timeout_s=15, rest="GET history/incident", slow=True):
    """One incident with both gateways' events."""

    id: Annotated[str, matches(INCIDENT_ID), Description("Empty: the last failover.")] = ""


class GetGraphs(ControlRequest[Json], name="graphs", timeout_s=10, rest="GET history/graphs"):
    """Round trip, loss, replication lag and WAL kept."""

    span: SpanName = "day"


class GetSupportPart(ControlRequest[Json], name="support_part", changes=True, timeout_s=15, slow=True):
    """One part of the support file, of this gateway or of the other one."""

    part: Annotated[str, one_of(*SUPPORT_PARTS)]
    peer: bool
    after: Annotated[int, between(0, 2**62)] = 0


class GetSupportFile(WebRequest[Json], name="support", changes=True, rest="GET support"):
    """One file for support, from both gateways."""
