"""Reduces a failing seed to the fewest faults that cause the same violation."""

from dataclasses import replace
from pathlib import Path

from .faults import Fault
from .run import Case, run_and_check_determinism

#: A run ends this many minutes after its last fault.
AFTER_MINUTES = 1.0


def violates_invariant(case: Case, name: str) -> bool:
    """Return whether a case breaks this invariant."""
    return any(violation.name == name for violation in run_and_check_determinism(case).violations)


def shrink(case: Case) -> tuple[Case, str] | None:
    """Return a case with as few faults as possible, and the invariant that it breaks; None if nothing fails.

    Halves first, then single faults (delta debugging), then shorter ones.
    """
    case = case.with_drawn_faults()
    outcome = run_and_check_determinism(case)
    if not outcome.violations:
        return None
    violation = outcome.violations[0]
    faults = tuple(fault for fault in case.faults or () if fault.at <= violation.at)

    def with_faults(some: tuple[Fault, ...]) -> Case:
        end = max((fault.at + fault.lasts for fault in some), default=0.0)
        return replace(case, faults=some, minutes=end / 60 + AFTER_MINUTES)

    faults = _minimise_faults(faults, lambda some: bool(some) and violates_invariant(with_faults(some), violation.name))
    faults = _minimise_durations(faults, lambda some: violates_invariant(with_faults(some), violation.name))
    return with_faults(faults), violation.name


def _minimise_faults(faults: tuple[Fault, ...], fails_still) -> tuple[Fault, ...]:  # type: ignore[no-untyped-def]
    parts = 2
    while len(faults) > 1:
        size = max(1, len(faults) // parts)
        for start in range(0, len(faults), size):
            rest = faults[:start] + faults[start + size :]
            if fails_still(rest):
                faults = rest
                parts = max(2, parts - 1)
                break
        else:
            if size == 1:
                break
            parts = min(len(faults), parts * 2)
    return faults


def _minimise_durations(faults: tuple[Fault, ...], fails_still) -> tuple[Fault, ...]:  # type: ignore[no-untyped-def]
    """Start the faults immediately, and shorten each as far as the case still fails."""
    if not faults:  # the case fails without any fault
        return faults
    early = faults[0].at - 1.0
    moved = tuple(replace(fault, at=round(fault.at - early, 4)) for fault in faults)
    if fails_still(moved):
        faults = moved
    for index, fault in enumerate(faults):
        for part in (0.25, 0.5):
            shorter = (*faults[:index], replace(fault, lasts=round(fault.lasts * part, 3)), *faults[index + 1 :])
            if fault.lasts and fails_still(shorter):
                faults = shorter
                break
    return faults


def shrink_to_file(case: Case, path: Path) -> int:
    """Write the minimal failing case to a file, and return the exit status."""
    shrunk = shrink(case)
    if shrunk is None:
        print(f"seed {case.seed}: everything held")
        return 0
    small, name = shrunk
    small.write(path, about=f"breaks {name}")
    for fault in small.faults or ():
        print(f"{fault.at:8.3f} s  {fault.kind} {fault.who} {fault.which} {fault.how or ''} for {fault.lasts} s")
    print(f"{name}: {len(small.faults or ())} faults, in {path}; python -m tests.simulation replay {path}")
    return 1
