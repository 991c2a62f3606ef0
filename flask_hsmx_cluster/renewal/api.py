"""The requests about certificates and rolling renewals, and their section of the status."""

from __future__ import annotations

from ..core.health.status import Section
from ..core.rpc.request import ControlRequest
from ..values import Json
from .guide import Kind

STATUS = Section[Json]("renewal")


class GetRenewal(ControlRequest[Json], name="renewal", rest="GET renewal"):
    """Certificates, versions and a renewal that is under way."""


class ReadCertificates(
    ControlRequest[Json], name="renewal_look", changes=True, timeout_s=20, rest="POST renewal/look", slow=True
):
    """Read both certificates again."""


class BeginRenewal(
    ControlRequest[Json], name="renewal_begin", changes=True, timeout_s=30, rest="POST renewal/begin", slow=True
):
    """Begin a renewal."""

    kind: Kind


class EndRenewal(
    ControlRequest[Json], name="renewal_end", changes=True, timeout_s=20, rest="POST renewal/end", slow=True
):
    """End the renewal."""
