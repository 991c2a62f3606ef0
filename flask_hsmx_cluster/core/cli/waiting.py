"""Tells the operator what a command waits for."""

from __future__ import annotations

from ...errors import RequestRefused
from ..linux.clock import boot_time_s
from .base import echo

#: An ordinary wait for the passive gateway, as after a restart, ends within this many seconds.
SPARE_DELAY_S = 10.0
_WITHOUT_SPARE = (
    "Still waiting. If a release cannot wait for the spare, press Ctrl-C, and install it on the active gateway with "
    "`hsmx-cluster upgrade --in-place`."
)


class Lasting(RequestRefused):
    """Waiting will not cure this, so the attempt is not repeated."""


class WaitReport:
    """Prints each new reason of one wait.

    :param for_spare: True if a release may be waiting for a gateway that is dead or not ready.
    """

    def __init__(self, for_spare: bool = False) -> None:
        self._advise_at = boot_time_s() + SPARE_DELAY_S if for_spare else None
        self._reason = ""

    def tell(self, reason: str) -> None:
        if reason != self._reason:
            echo(f"Waiting: {reason}", err=True)
        self._reason = reason
        if self._advise_at is not None and boot_time_s() >= self._advise_at:
            echo(_WITHOUT_SPARE, err=True)
            self._advise_at = None
