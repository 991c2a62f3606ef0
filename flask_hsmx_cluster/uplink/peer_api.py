"""The request with which the two gateways compare their tests of the guests' paths."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from ..core.rpc.request import PeerRequest
from ..core.values import max_length
from .watch import UplinkPathReport

#: Maximum number of failing paths that are traced in one run.
MAX_FAILING = 2


@dataclass(frozen=True)
class UplinkReport:
    """A gateway's uplink test results.

    :param revision: the settings revision that the tested paths belong to.
    :param retrace: the keys of the paths that the receiver should test again before it answers.
    """

    revision: int
    paths: tuple[UplinkPathReport, ...]
    retrace: Annotated[tuple[str, ...], max_length(MAX_FAILING)] = ()


class ExchangeUplinkReports(PeerRequest[UplinkReport], name="uplink", timeout_s=8.0):
    """Send this gateway's results, and get those of the other one."""

    report: UplinkReport
