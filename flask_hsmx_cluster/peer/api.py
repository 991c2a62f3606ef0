"""The requests that change the membership: create, join, leave and replace."""

from __future__ import annotations

from typing import Annotated

from ..core.health.status import Section
from ..core.node.api import RelayedMessage
from ..core.rpc.client import MAX_LINE
from ..core.rpc.request import Arguments, ControlRequest
from ..core.rpc.schema import Description
from ..core.settings.json_form import LinkEndJson, SettingsArgument, read_object
from ..settings.api import SAVED
from ..values import Json, max_length

#: None while no pairing code is valid.
STATUS = Section[Json | None]("pairing")


class CreateCluster(ControlRequest[Json], name="create", changes=True, timeout_s=30, rest="POST create", signal=SAVED):
    """Create a cluster."""

    settings: SettingsArgument


class CreatePairingCode(ControlRequest[Json], name="pairing_code", changes=True, rest="POST pairing-code"):
    """Create a new pairing code."""


class JoinArguments(Arguments):
    address: Annotated[str, max_length(64), Description("192.0.2.1 or 192.0.2.1:8080")]
    code: Annotated[str, max_length(64)]
    ends: Annotated[dict[str, LinkEndJson], read_object, Description("By kind of link.")]


class PreviewJoin(
    JoinArguments, ControlRequest[Json], name="join_preview", changes=True, timeout_s=60, rest="POST join-preview"
):
    """Both gateways' rows and files, before a join replaces this gateway's."""


class JoinCluster(
    JoinArguments,
    ControlRequest[Json],
    name="join",
    changes=True,
    timeout_s=60,
    rest="POST join",
    signal=("joined", "peer"),
):
    """Join the other gateway's cluster."""


class LeaveCluster(
    ControlRequest[Json], name="leave", changes=True, timeout_s=15, rest="POST leave", signal=("left", "peer_informed")
):
    """Leave the cluster."""

    force: bool = False


class ReplacePeer(
    ControlRequest[Json],
    name="replace",
    changes=True,
    timeout_s=20,
    rest="POST replace",
    signal=("replaced", "replaced"),
):
    """Replace the other gateway, which is dead."""


class RelayPairingMessage(ControlRequest[RelayedMessage], name="pair", timeout_s=30, relayed=True):
    """Hand over a pairing message that the web app has received."""

    message: Annotated[str, max_length(MAX_LINE)]
