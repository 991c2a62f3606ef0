"""A world whose agents restart in order."""

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import MIN_RESTART_S

from .world import World

#: The restart timeout in these tests, s. It is the minimum, to keep them fast.
RESTART_S = float(MIN_RESTART_S)


class RestartableWorld(World):
    """A world whose agents can be restarted."""

    def core(self, name: str) -> Core:
        core = self.machines[name].core
        assert core is not None
        return core

    def request_restart(self, name: str, within_s: float = RESTART_S) -> bool:
        """Request a restart, and return whether the agent has exited."""
        self._send_event(self.machines[name], events.RestartRequested(within_s))
        for _ in range(1000):
            if self.machines[name].runtime is None:
                return True
            self.run(0.001)
        return False

    def restart(self, name: str, takes_s: float, within_s: float = RESTART_S) -> None:
        assert self.request_restart(name, within_s), self.log
        self.run(takes_s)
        self.start(name, machine_boot=False)

    def list_event_kinds(self, name: str) -> list[str]:
        return [note.kind for note in self.machines[name].notes]


def form_cluster(seed: int = 1, **arguments: bool) -> RestartableWorld:
    world = RestartableWorld(seed, **arguments)  # type: ignore[arg-type]
    world.form()
    world.reset_measurements()
    for machine in world.machines.values():
        machine.notes.clear()
    return world
