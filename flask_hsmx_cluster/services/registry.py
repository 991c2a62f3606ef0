"""The list of participants.

A participant gets its set-up from the agent: a function under the same name in ``PARTS`` of
:mod:`.participant_config`.
"""

from __future__ import annotations

from ..files.participant import DeclaredFiles
from ..pppoe.participant import PPPoE
from .conntrack import ConnectionTracking
from .guest_checks import GuestChecks
from .health_checks import Checks
from .hooks import Hooks, Runner
from .managed_services import FirmwareServices
from .participant import Participant, Transition
from .passive_internet import PassiveInternet


def participants(situation: Transition) -> list[Participant]:
    """Return the participants in activation order. A handover stops them in reverse."""
    runner = Runner()
    return [
        PPPoE(situation), ConnectionTracking(), PassiveInternet(), DeclaredFiles(situation), FirmwareServices(),
        Hooks(situation, runner), Checks(runner), GuestChecks(),
    ]  # fmt: skip
