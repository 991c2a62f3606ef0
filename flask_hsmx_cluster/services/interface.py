"""The interface of a participant: a component that starts and stops with the role.

Becoming active: data; :meth:`Participant.before_active`; all addresses in one batch; announcements;
:meth:`Participant.after_active`. A handover on request: :meth:`Participant.before_passive`; last writes;
:meth:`Participant.at_drain` and the drain, if there is one; addresses go; :meth:`Participant.after_passive`.
A gateway that loses its role otherwise has only the last step.

Each participant has one thread, on which all its methods are called but two: :meth:`Participant.stop_now` and
:meth:`Participant.status` come from other threads, at any time. That thread lives as long as the process, so that
a child with ``PR_SET_PDEATHSIG`` that it starts ends with the process, and no sooner.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import MethodType

from .worker_api import ParticipantReport


class Stage(StrEnum):
    """A stage of a role change. Each value is the name of the method that runs on entering the stage."""

    BEFORE_ACTIVE = "before_active"
    ACTIVE = "after_active"
    BEFORE_PASSIVE = "before_passive"
    PASSIVE = "after_passive"

    @property
    def activates(self) -> bool:
        """Whether this stage leads to the active role."""
        return self in (Stage.BEFORE_ACTIVE, Stage.ACTIVE)


class Participant:
    """Base class of a component that reacts to role changes. A subclass overrides only the steps that it needs.

    A feature creates its participants in the function ``create_participants`` of its ``participant.py``. The feature
    supplies their configuration through :meth:`.ServicesManager.add_participant`. A participant may also handle
    requests to the worker.

    A step that fails raises ClusterError. The error is shown to the operator, and the role change continues.

    Steps can repeat: after a failed handover, ``before_active`` and ``after_active`` are called again.
    ``after_passive`` is also called on a gateway that was never active.
    """

    name: str
    #: The participant's position in a role change. Activation goes in ascending order, a handover in descending order.
    order: int
    #: A handover stops such participants first: those that must never run on both gateways, and any that must
    #: stop before them.
    exclusive = False
    #: The seconds that :meth:`before_passive` may take, if the usual limit of a step is too short.
    handover_timeout_s: float | None = None

    def configure(self, setup: Mapping[str, object]) -> None:
        """Apply the participant's configuration whenever it changes. An empty configuration disables the participant.

        Called on each change, at any stage.

        :raises ClusterError: the configuration is unusable.
        """

    def is_awaited(self, stage: Stage) -> bool:
        """Return whether the role change waits for this step. It skips the steps that are not overridden.

        A step begins only when a running ``tick`` has ended, so even an empty one could delay the guests.
        """
        return self.has_step(stage.value)

    def has_step(self, step: str) -> bool:
        return bool(getattr(self, step) != MethodType(getattr(Participant, step), self))

    def before_active(self) -> None:
        """Called before the shared addresses are added. All participants together may take one second."""

    def after_active(self) -> None:
        """Called after the shared addresses have been added and announced."""

    def before_passive(self) -> None:
        """Called in a requested handover, before the shared addresses are removed. The peer waits, so be quick."""

    def at_drain(self) -> None:
        """Called as the role goes to the peer, if the shared addresses stay for a drain. Nobody waits for it."""

    def after_passive(self) -> None:
        """Stop all active-only work. Called on all participants in parallel, after the shared addresses are removed."""

    def stop_now(self) -> None:
        """Stop all active-only work at once, even while a step is running.

        No step may restart that work before the next ``before_active``. Called when the agent is dead or silent, or
        when the role is lost while an earlier step still runs.
        """

    def tick(self, now_s: float) -> None:
        """Correct any difference between the actual and the wanted state.

        Called about every 0.5 s between role changes.

        :param now_s: the current time, in seconds on the boot clock.
        """

    def status(self) -> ParticipantReport:
        """Return the participant's status report. This method must not block."""
        return {}


@dataclass
class Transition:
    """The latest role change, as the agent reported it. The worker updates it; participants read it.

    :param reason: why the role changes, as text.
    :param term: the number of the period in the active role that begins or ends.
    :param released: whether the peer has certainly stopped its active-only services.
    :param drains: whether the former gateway is to go on forwarding after the handover.
    :param silenced: whether it has silenced the shared addresses for that.
    :param at: when the agent first reported the role change, in seconds on the boot clock.
    :param needs_data: whether a service or hook that runs before the claim may use the database or the files.
    :param writes_wait: whether this gateway is active, but its writes wait for the peer's data.
    :param commits_wait_until: until when commits may wait for the peer to follow, in seconds on the boot clock.
    """

    reason: str = ""
    term: int = 0
    released: bool = False
    drains: bool = False
    silenced: bool = False
    at: float = 0.0
    needs_data: bool = True
    writes_wait: bool = False
    commits_wait_until: float = 0.0
