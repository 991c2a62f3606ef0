"""The simulator is deterministic and shrinks failures, and random runs violate no invariant."""

import json
from pathlib import Path

import pytest

from tests.bench.results import Results
from tests.bench.simulation import measure
from tests.support.repeats import make_seed_params

from . import __main__ as command_line
from . import hours as hours_module
from .faults import KINDS, NEEDS_ARBITER, Fault
from .hours import load_results, run_seed, run_seeds, summary
from .invariants import INVARIANTS, NAMES, Violation
from .lease import SimulatedLease
from .run import Case, lossy, run, split_into_episodes
from .shrink import shrink
from .source import digest
from .world import World

CORPUS = sorted((Path(__file__).parent / "corpus").glob("*.json"))
#: The seeds that the suite runs, and the simulated minutes of each, with 100 ms heartbeats and frequent faults.
SEEDS = range(1, 41)
MINUTES = 10.0


@pytest.mark.parametrize("seed", make_seed_params(2, SEEDS))
def test_random_run_violates_no_invariant(seed: int) -> None:
    case = Case.from_seed(seed, MINUTES, 100).with_drawn_faults()
    assert case.faults is not None
    assert len(case.faults) >= MINUTES
    outcome = run(case)
    assert not outcome.violations, "\n".join([*outcome.violations[0].recent, str(outcome.violations[0].text)])
    assert outcome.seconds >= MINUTES * 60
    assert outcome.effects > 1000


@pytest.mark.parametrize("seed", make_seed_params(1, range(1001, 1004)))
@pytest.mark.parametrize("heartbeat_ms", [200, 500, 1000])
def test_random_run_with_slower_heartbeats_violates_no_invariant(heartbeat_ms: int, seed: int) -> None:
    outcome = run(Case.from_seed(seed, MINUTES, heartbeat_ms))
    assert not outcome.violations, "\n".join([*outcome.violations[0].recent, str(outcome.violations[0].text)])


@pytest.mark.parametrize("seed", make_seed_params(1, range(1001, 1004)))
def test_random_run_with_the_quickest_heartbeats_violates_no_invariant(seed: int) -> None:
    outcome = run(Case.from_seed(seed, 2, 10))
    assert not outcome.violations, "\n".join([*outcome.violations[0].recent, str(outcome.violations[0].text)])


@pytest.mark.parametrize("seed", make_seed_params(1, range(1, 4)))
@pytest.mark.parametrize("arbiter", ["asked", "required"])
def test_random_run_with_an_arbiter_violates_no_invariant(arbiter: str, seed: int) -> None:
    outcome = run(Case.from_seed(seed, MINUTES, 0, arbiter))
    assert not outcome.violations, "\n".join([*outcome.violations[0].recent, str(outcome.violations[0].text)])


def test_lossy_network_causes_no_failover() -> None:
    outcome = run(lossy(1, MINUTES))
    assert outcome.terms == 1
    assert not outcome.violations


@pytest.mark.parametrize("path", CORPUS, ids=lambda path: path.stem)
def test_regression_corpus_violates_no_invariant(path: Path) -> None:
    outcome = run(Case.read(path))
    assert not outcome.violations, "\n".join([*outcome.violations[0].recent, str(outcome.violations[0].text)])


@pytest.mark.parametrize("seed", make_seed_params(1, [1, 2]))
def test_one_seed_reproduces_a_run_to_the_byte(seed: int) -> None:
    case = Case.from_seed(seed, 3.0, 100)
    first = run(case)
    second = run(case)
    assert first.digest == second.digest
    assert first.as_dict() == second.as_dict()
    assert first.digest != run(Case.from_seed(seed + 1, 3.0, 100)).digest


@pytest.mark.parametrize("seed", make_seed_params(1, [1, 2]))
def test_no_action_of_the_decision_core_depends_on_the_wall_clock(seed: int) -> None:
    case = Case.from_seed(seed, 3.0, 100).with_drawn_faults()
    assert case.faults is not None
    steps = tuple(Fault(fault.at + 0.01, "wall_step", fault.who, how=3600.0) for fault in case.faults)
    stepped = Case(seed, 3.0, 100, case.data, case.services, faults=(*case.faults, *steps))
    digests = {run(stepped, wall_factor).digest for wall_factor in (0.0, 1.0, -7.5)}
    assert len(digests) == 1


@pytest.fixture
def broken_address_release(monkeypatch: pytest.MonkeyPatch) -> None:
    """Break the core, so that a gateway that steps down keeps the address until its lease ends."""
    monkeypatch.setattr(SimulatedLease, "release", lambda _self: None)


@pytest.mark.usefixtures("broken_address_release")
def test_simulator_detects_a_broken_core_and_reduces_the_failing_run_to_one_fault(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert any(run(Case.from_seed(seed, 3.0, 100)).violations for seed in range(1, 30))
    monkeypatch.setattr(SimulatedLease, "remove", lambda _self, _copies: None)  # so that every failover shows it
    harmless = (
        Fault(1.0, "cut", "a", 2.0, which="sync"),
        Fault(2.0, "kill", "b", 1.0),
        Fault(3.0, "wall_step", how=3.0),
    )
    shrunk = shrink(Case(1, 1.0, data=False, services=False, faults=(*harmless, Fault(15.0, "fail_over"))))
    assert shrunk is not None
    small, name = shrunk
    assert name in ("two_holders", "two_after_parting")
    assert small.faults is not None
    assert len(small.faults) == 1
    small.write(tmp_path / "small.json", name)
    assert Case.read(tmp_path / "small.json") == small.with_drawn_faults()
    assert command_line.main(["replay", str(tmp_path / "small.json")]) == 1


def test_command_line_prints_the_outcome_of_a_seed(capsys: pytest.CaptureFixture[str]) -> None:
    assert command_line.main(["run", "--seed", "1", "--minutes", "1", "--json"]) == 0
    output = json.loads(capsys.readouterr().out)
    assert output["seed"] == 1
    assert output["violations"] == []
    assert output["seconds"] >= 60
    assert command_line.main(["run", "--seed", "1", "--minutes", "1"]) == 0
    assert "0 violations" in capsys.readouterr().out


def test_long_run_resumes_after_an_interruption(tmp_path: Path) -> None:
    state = tmp_path / "state.jsonl"
    first = run_seeds(60, 1.0, 1000, state, 1)
    state.write_text(state.read_text() + '{"seed": 7, "sec')  # a truncated line
    rows = run_seeds(120, 1.0, 1000, state, 1)
    assert len(first) == 1
    assert first[0] in rows
    assert len({row["seed"] for row in rows}) == len(rows) == 2
    assert [row["seed"] for row in load_results(state)] == [1, 2]
    assert summary(rows)["faults"] == sum(sum(row["faults"].values()) for row in rows)


def test_long_simulation_ignores_results_saved_for_another_source_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Stored results are valid only for the same shipped and simulator source files."""
    run_seeds(60, 1.0, 1000, state := tmp_path / "state.jsonl", 1)
    assert len(load_results(state)) == 1
    monkeypatch.setattr(hours_module, "digest", lambda: "changed")
    assert load_results(state) == []
    read: list[str] = []
    monkeypatch.setattr(Path, "read_bytes", lambda path: read.append(path.name) or b"")
    assert digest.__wrapped__() != digest()
    assert {"core.py", "runtime.py", "machine.py", "run.py"} <= set(read)
    assert "test_simulator.py" not in read


@pytest.mark.parametrize("arbiter", ["none", "either"])
def test_printed_command_reproduces_the_failed_seed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str], arbiter: str
) -> None:
    """If the seed chose the heartbeat interval, the printed command names that interval and the minutes."""
    row = run_seed(3, 0.25, 0, arbiter)
    row["violations"] = [Violation(1.0, "two_holders", "").as_dict()]
    (state := tmp_path / "state.jsonl").write_text(json.dumps(row) + "\n")
    assert command_line.main(["hours", "--hours", "0", "--state", str(state)]) == 1
    printed = capsys.readouterr().out.splitlines()[-1]
    monkeypatch.setattr("tests.bench.simulation.run_seeds", lambda *_arguments: [row])
    results = Results("simulation", {"violations": ""}, tmp_path / "figures.jsonl")
    measure(results, ["violations"], 1, 1)
    assert results.failures == [printed]
    shrunk: list[Case] = []
    monkeypatch.setattr("tests.simulation.shrink.shrink_to_file", lambda case, _path: shrunk.append(case) or 0)
    command_line.main(printed.removeprefix("python -m tests.simulation ").split())
    assert shrunk == [Case.from_seed(3, 0.25, 0, arbiter)]
    assert shrunk[0].heartbeat_ms == row["heartbeat_ms"] == 500
    assert f"--minutes 0.25 --heartbeat-ms {row['heartbeat_ms']}" in printed


def test_random_runs_use_every_fault_kind_and_invariant_names_are_unique() -> None:
    for arbiter, missing in (("none", NEEDS_ARBITER), ("either", set())):
        cases = [Case.from_seed(seed, MINUTES, 100, arbiter).with_drawn_faults() for seed in range(400)]
        assert {fault.kind for case in cases for fault in case.faults or ()} == KINDS.keys() - missing
    assert len(set(NAMES)) == len(INVARIANTS)
    assert all(invariant.promise and invariant.bound for invariant in INVARIANTS)


def test_simulated_cable_fault_affects_either_one_cable_and_direction_or_all_cables() -> None:
    world = World()
    for which, count in (("", 8), ("all", 8), ("cables", 4), ("sync", 2), ("sync one way", 1)):
        fault = Fault(0, "loss", "b", how=0.2, which=which)
        KINDS["loss"].begin(world, fault)
        assert sum(wire.loss == 0.2 for wire in world.wires.values()) == count
        assert (world.wires["sync", "b"].loss, world.loss) == (0.2, 0.0 if which else 0.2)
        KINDS["loss"].end(world, fault)
        assert not world.loss
        assert not any(wire.loss for wire in world.wires.values())
    struck = [
        fault.which
        for seed in SEEDS
        for fault in Case.from_seed(seed, MINUTES, 100).with_drawn_faults().faults or ()
        if fault.kind in ("loss", "jitter", "late", "duplicates", "reordering", "corruption")
    ]
    assert 0.3 < struck.count("") / len(struck) < 0.7
    assert any(fault.endswith(" one way") for fault in struck)


def test_loss_setting_drops_a_fifth_of_the_datagrams() -> None:
    world = World(seed=1)
    world.form()
    KINDS["loss"].begin(world, lossy(1, 1.0).with_drawn_faults().faults[0])  # type: ignore[index]
    path = world.machines["a"].paths["sync"]
    arrived: list[float] = []
    world.at = lambda delay, *_more: arrived.append(delay)  # type: ignore[method-assign]
    for _ in range(10_000):
        path.send(b"a datagram")
    assert 0.78 < len(arrived) / 10_000 < 0.82


def test_overlapping_faults_are_grouped_into_one_episode() -> None:
    faults = [Fault(1, "kill", lasts=5), Fault(4, "freeze"), Fault(40, "kill")]
    assert [len(fault) for fault in split_into_episodes(faults, 20)] == [2, 1]
