"""The requests about the settings and their revisions."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict

from ..core.health.ports import PortJson
from ..core.rpc.request import Arguments, ControlRequest
from ..core.rpc.schema import Description
from ..core.settings.json_form import SettingsArgument
from ..values import Json, between
from .model import CONFIRM_WITHIN_S

RevisionNumber = Annotated[int, between(0, 2**53)]
ConfirmTime = Annotated[
    int,
    between(CONFIRM_WITHIN_S[0], CONFIRM_WITHIN_S[2]),
    Description("The former settings return unless settings/confirm follows within this time."),
]
#: The signal of every request that saves a revision.
SAVED = ("settings_saved", "revision")


class GetSettings(ControlRequest[Json], name="settings", rest="GET settings"):
    """The current settings."""


class PeerPortList(TypedDict):
    ports: list[PortJson]
    node_name: str


class ListPeerPorts(ControlRequest[PeerPortList], name="peer_ports", timeout_s=10, rest="GET peer-ports", slow=True):
    """The other gateway's network interfaces."""


class RunPreflight(ControlRequest[Json], name="preflight", timeout_s=30, rest="POST preflight", slow=True):
    """Check settings."""

    settings: SettingsArgument | None = None


class SaveOptions(Arguments):
    confirm_within_s: ConfirmTime | None = None
    dry_run: Annotated[bool, Description("Save nothing; answer with the differences.")] = False


class SaveSettings(
    SaveOptions, ControlRequest[Json], name="propose", changes=True, timeout_s=45, rest="POST settings", signal=SAVED
):
    """Change the settings."""

    settings: SettingsArgument
    base_revision: RevisionNumber


class GetTrial(ControlRequest[Json], name="trial"):
    """The revision that waits for its confirmation, and the one that has just been reverted."""


class ConfirmSettings(
    ControlRequest[Json], name="confirm_settings", changes=True, timeout_s=10, rest="POST settings/confirm"
):
    """Keep the unconfirmed settings."""

    revision: RevisionNumber | None = None


class RevertSettings(
    ControlRequest[Json], name="revert_settings", changes=True, timeout_s=45, rest="POST settings/revert", signal=SAVED
):
    """Undo the unconfirmed settings now."""

    revision: RevisionNumber | None = None


class ListRevisions(ControlRequest[Json], name="revisions", timeout_s=20, rest="GET revisions", slow=True):
    """List the revisions of the settings, newest first."""

    limit: Annotated[int, between(1, 10)] = 10
    before: RevisionNumber | None = None


class RestoreRevision(
    SaveOptions,
    ControlRequest[Json],
    name="restore_revision",
    changes=True,
    timeout_s=45,
    rest="POST revisions/restore",
    signal=SAVED,
):
    """Save a former revision as a new one."""

    revision: RevisionNumber
    base_revision: RevisionNumber | None = None


class ResolvedConflict(TypedDict):
    revision: int


class ResolveConflict(
    ControlRequest[ResolvedConflict],
    name="resolve_conflict",
    changes=True,
    timeout_s=30,
    rest="POST resolve-conflict",
    signal=SAVED,
):
    """Choose one of two revisions."""

    keep: Literal["mine", "theirs"]
