"""The request with which the two gateways compare their tests of the guests' paths."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from ..core.rpc.request import PeerRequest
from ..core.values import max_length
from .watch import PathReport

#: Maximum number of failing paths that are traced in one run.
MAX_FAILING = 2


@dataclass(frozen=True)
class UplinkReport:
    """A gateway's test results.

    :param revision: of the settings that the paths belong to.
    :param retrace: the keys of paths that the receiver traces before it answers.
    """

    revision: int
    paths: tuple[PathReport, ...]
    retrace: Annotated[tuple[str, ...], max_length(MAX_FAILING)] = ()


class ExchangeUplinkReports(PeerRequest[UplinkReport], name="uplink", timeout_s=8.0):
    """Send this gateway's results, and get those of the other one."""

    report: UplinkReport
