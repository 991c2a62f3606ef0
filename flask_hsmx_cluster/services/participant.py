"""The participants that this feature adds to the services worker."""

from .conntrack import ConnectionTracking
from .drain import Drain
from .guest_checks import GuestChecks
from .health_checks import Checks
from .hooks import Hooks, Runner
from .interface import Participant, Transition
from .managed_services import FirmwareServices
from .passive_internet import PassiveInternet


def create_participants(transition: Transition) -> list[Participant]:
    runner = Runner()
    return [
        ConnectionTracking(transition),
        Drain(transition),
        PassiveInternet(),
        FirmwareServices(),
        Hooks(transition, runner),
        Checks(runner),
        GuestChecks(),
    ]
