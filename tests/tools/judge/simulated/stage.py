"""The simulator's sites and pairs, as the judge uses them."""

import contextlib
import random
from collections.abc import Collection, Iterator

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import ArbiterUse
from flask_hsmx_cluster.core.heartbeat.status import alarms
from tests.simulation import faults
from tests.simulation.arbiter import ArbiterWorld
from tests.simulation.invariants import Checks
from tests.simulation.machine import Machine
from tests.simulation.run import suppress_logging
from tests.simulation.traffic import Internet
from tests.simulation.world import World

from .. import harms
from ..harms import Service, Trait
from ..play import Repair
from ..record import Record, Span, Write
from ..schedule import Episode, Fault, Kind, Pace, Site
from .faults import FAULTS, Scene
from .shop import Shop

PACE = Pace(steps=16, repeats=6, longest_s=400.0)
#: The pair runs this long before the first fault.
WARM_UP_S = 20.0
#: A required arbiter gives its word to the other gateway only after the former word has run out.
ARBITER_S = 6.0

#: The kinds that are a variant of one of the simulator's, or have another name there.
_VARIANTS = {
    "pull_lan": {"kind": "lan_cable"},
    "cut_sync": {"kind": "cut", "which": "sync"},
    "cut_links": {"kind": "cut", "which": "cables"},
    "cut_heartbeats": {"kind": "cut", "which": "all"},
}
#: The table uses the lab's names.
_TABLE_VARIANTS = {
    **_VARIANTS,
    "power_cut": {"kind": "power_off", "which": ""},
    "cut_lan": {"kind": "lan_dead"},
    "restart_agent": {"kind": "agent_restart"},
    "stop_database": {"kind": "database_crash"},
    "disk_full": {"kind": "only_disk_full"},
    "failover": {"kind": "fail_over"},
    "large_write": {"kind": "peer_lags"},
    "migrated_alone": {"kind": "peer_lags"},
}


def _kinds(kind: Kind, names: str) -> dict[str, Kind]:
    return dict.fromkeys(names.split(), kind)


_EVERYWHERE = {
    **_kinds(Kind(harms.DEATH), "power_off kill late_lease crash_between freeze pause"),
    "agent_stop": Kind(harms.DEATH, traits=Trait.CLEAN_STOP),
    "freeze_between": Kind(harms.DEATH, alone=True, longest_s=10.0),
    "boot_both": Kind(harms.DEATH, whole=True, alone=True),
    **_kinds(Kind(harms.FACT), "pull_lan pull_wan"),
    **_kinds(Kind(harms.SILENT), "lan_dead native_vlan_dead wrong_vlan lan_deaf bounce kernel_refuses"),
    **_kinds(Kind(harms.SILENT), "forward_policy_drop answers_dropped"),
    "https_dropped": Kind(harms.INVISIBLE),
    **_kinds(Kind(harms.IMPAIRMENT), "check_fails disk_full kernel_refuses_one own_address_lost"),
    **_kinds(Kind(harms.IMPAIRMENT, whole=True, alone=True, traits=Trait.SPLITS), "isolation cut_heartbeats"),
    "forged_guest": Kind(harms.HARMLESS, whole=True, alone=True),
    "reference_dead": Kind(harms.IMPAIRMENT, whole=True),
    **_kinds(Kind(harms.NUISANCE, whole=True), "cut_sync jitter late duplicates reordering"),
    **_kinds(Kind(harms.NUISANCE, whole=True, alone=True), "cut_links loss corruption guest_has_address"),
    "disk_slow": Kind(harms.NUISANCE),
    "agent_restart": Kind(harms.NUISANCE, alone=True, longest_s=4.0),
    "fail_over": Kind(harms.REQUEST, ("active",), longest_s=1.0),
    "maintenance": Kind(harms.REQUEST, alone=True),
    "upload_shaping": Kind(harms.MISLEADING),
    "wall_step": Kind(harms.HARMLESS),
}
_WITH_DATA = {
    **_EVERYWHERE,
    **_kinds(Kind(harms.DEAD_DATABASE), "database_crash database_silent"),
    "database_slow": Kind(harms.NUISANCE, alone=True),
    "replicator_deaf": Kind(harms.INVISIBLE_TO_BUYERS, alone=True, longest_s=4.0),
}
_WITH_ARBITER = {
    **_WITH_DATA,
    **_kinds(Kind(harms.NUISANCE, whole=True, alone=True), " ".join(sorted(faults.NEEDS_ARBITER))),
    "parting": Kind(harms.NUISANCE, whole=True, alone=True, traits=Trait.SPLITS),
}
SITES = [
    Site("router", _EVERYWHERE),
    Site("database", _WITH_DATA),
    Site("services", {**_WITH_DATA, "services_hang": Kind(harms.NUISANCE, alone=True)}),
    Site("references", _WITH_DATA),
    Site("arbiter_asked", _WITH_ARBITER),
    Site("arbiter_required", _WITH_ARBITER, ARBITER_S),
]
TABLE_SITE = Site(
    "table",
    {
        **_kinds(Kind(harms.DEATH), "power_off power_cut"),
        "reboot": Kind(harms.DEATH, traits=Trait.CLEAN_STOP),
        "pull_lan": Kind(harms.FACT, traits=Trait.CUTS_LAN),
        "pull_wan": Kind(harms.FACT),
        "cut_lan": Kind(harms.SILENT, traits=Trait.CUTS_LAN),
        "answers_dropped": Kind(harms.SILENT),
        **_kinds(Kind(harms.SILENT, ("active",), whole=True), "provider_down modem_restart"),
        "hung_switch": Kind(harms.SILENT, ("active",), whole=True, traits=Trait.CUTS_LAN),
        "empty_night": Kind(harms.HARMLESS, whole=True),
        "restart_agent": Kind(harms.NUISANCE),
        **_kinds(Kind(harms.DEAD_DATABASE), "stop_database disk_full"),
        "failover": Kind(harms.REQUEST, ("active",)),
        "maintenance": Kind(harms.REQUEST, traits=Trait.MAINTENANCE),
        "pull_links": Kind(harms.NUISANCE, whole=True, traits=Trait.HOLDS_COPY | Trait.CUTS_LINKS),
        **_kinds(Kind(harms.NUISANCE, traits=Trait.HOLDS_COPY), "tariffs_locked large_write migrated_alone"),
        "join_without_copy": Kind(harms.NUISANCE, traits=Trait.HOLDS_COPY | Trait.NO_COPY),
        "slow_portal": Kind(harms.IMPAIRMENT, traits=Trait.HOLDS_COPY),
        "pull_all": Kind(harms.FACT, ("passive",), traits=Trait.HOLDS_COPY | Trait.CUTS_OFF),
    },
)
#: Episodes are drawn for these only on request.
SPECIAL_SITES = [TABLE_SITE]


@contextlib.contextmanager
def open_pair(episode: Episode, record: Record) -> Iterator[SimulatedPair]:
    """Give a formed pair. The simulator's safety invariants are checked all the time."""
    with suppress_logging():
        pair = SimulatedPair(episode, record)
        try:
            yield pair
        except Exception as error:
            pair.checks.record_exception(error)
        pair.close()


class SimulatedPair:
    """See :class:`..play.Pair`."""

    def __init__(self, episode: Episode, record: Record) -> None:
        self._record = record
        self._variants = _TABLE_VARIANTS if episode.site is TABLE_SITE else _VARIANTS
        self._selling = True
        self._offline_since: dict[Service, float] = {}
        world = self.world = _create_world(episode)
        self._internet = Internet(world)
        world.form()
        world.run(WARM_UP_S)
        self._began = world.now
        self.checks = Checks(world, world.now)
        world.watchers.append(self._watch)
        world.observers.append(self._watch_after_claim)
        if isinstance(world.replication, Shop):
            world.replication.on_attempt = self._note_attempt
            world.replication.on_sale = self._note_sale

    @property
    def selling(self) -> bool:
        return self._selling

    @selling.setter
    def selling(self, on: bool) -> None:
        self._selling = on
        self._note("buy", True)

    def now(self) -> float:
        return self.world.now - self._began

    def wait(self, seconds: float) -> None:
        self.world.run(seconds)

    def inject(self, fault: Fault, gateway: str) -> Repair:
        world = self.world
        variant = {"kind": fault.kind, "lasts": fault.lasts_s, **self._variants.get(fault.kind, {})}
        if variant["kind"] in FAULTS:
            course = FAULTS[variant["kind"]](Scene(world, self._internet, world.machines[gateway]))
            next(course)
            return lambda: next(course, None)
        kind = faults.KINDS[variant["kind"]]
        drawn = faults.Fault(self.now(), who=gateway, **kind.draw(random.Random(fault.amount)) | variant)
        kind.begin(world, drawn)
        self.checks.on_fault_started(drawn)

        def repair() -> None:
            kind.end(world, drawn)
            self.checks.on_fault_ended(drawn)

        return repair

    def is_serving(self) -> bool:
        return not self._offline_since

    def look(self) -> None:
        """Return nothing: the decision cores have no pages."""

    def list_critical_alarms(self) -> set[str]:
        keys = set()
        for machine in self.world.machines.values():
            if machine.runtime is None:
                keys.add(f"{machine.name}: no agent")
                continue
            machine.runtime.lease.route_problem = ""  # the simulated lease has no routes
            with machine.clocks:
                raised = alarms(machine.runtime, machine.clocks.boot_s(), machine.keeper.known)
                keys |= {f"{machine.name}: {alarm.key}" for alarm in raised if alarm.severity == "critical"}
        return keys

    def find_absent(self, writes: Collection[Write]) -> dict[Write, bool]:
        replication = self.world.replication
        if replication is None:
            return {}
        machines = self.world.machines
        # The simulator forgets the writes that both gateways have.
        absent = replication.acknowledged.keys() - machines[self._record.holder].database.rows
        kept = set().union(*(machine.database.quarantine for machine in machines.values()))
        return {write: int(write.name) in kept for write in writes if int(write.name) in absent}

    def empty_quarantine(self) -> None:
        """Do nothing: the simulated quarantine raises no alarm, and gets only rows that the active gateway lacks."""

    def close(self) -> None:
        for service in list(self._offline_since):
            self._note(service, True)
        for violation in self.checks.violations:
            self._record.broken.setdefault(violation.name, f"{violation.text}, at {violation.at:.1f} s")
        self._record.logs += [f"The episode's clock began at {self._began:.3f}.", *self.world.log]

    def _watch(self) -> None:
        holders = [machine.name for machine in self.world.machines.values() if machine.holds_address()]
        self._record.see_holders(holders, self.now())
        self._note("browse", self._internet.serves_everybody())
        if self.world.replication and self._selling and not self.world.serving():
            self._note("buy", False)

    def _watch_after_claim(self, _machine: Machine, effect: events.Effect) -> None:
        """Look again when the announcements have reached the guests."""
        if isinstance(effect, events.Claim):
            self.world.at(0.001, self._watch)

    def _note(self, service: Service, served: bool) -> None:
        if not served and not self._internet.asleep:
            self._offline_since.setdefault(service, self.now())
        elif service in self._offline_since:
            self._record.outages[service].append(Span(self._offline_since.pop(service), self.now()))

    def _note_attempt(self) -> bool:
        """Return whether guests buy. A sale counts as refused from its attempt until any succeeds."""
        if self._selling:
            self._note("buy", False)
        return self._selling

    def _note_sale(self, number: int, gateway: str, invoice: int) -> None:
        self._note("buy", True)
        self._record.writes.append(Write(str(number), gateway, self.now(), numbers=(f"invoice-{invoice}",)))


def _create_world(episode: Episode) -> World:
    name = episode.site.name
    seed = random.Random(f"{episode.seed} {episode.number}").getrandbits(32)
    data = name != "router"
    shares = {"data": data, "services": name == "services"}
    if name.startswith("arbiter_"):
        world: World = ArbiterWorld(ArbiterUse[name.removeprefix("arbiter_").upper()], seed, **shares)
    else:
        world = World(seed, **shares)
    world.hurries = seed % 3 > 0
    world.replication = Shop(world) if data else None
    world.references = name == "references"
    return world
