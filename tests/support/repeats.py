"""Repetitions of one kind: the default suite runs the first few, and the thorough one all."""

import os
from collections.abc import Sequence

import pytest

#: Added to every seed of the simulation: those of its worlds, and of the faults that it draws.
SEED_SHIFT = int(os.environ.get("HSMX_SEED_SHIFT", "0"))


def make_seed_params(count: int, seeds: Sequence[int]) -> list[object]:
    """Return seeds as test parameters. All but the first few have the mark ``thorough``."""
    return [*seeds[:count], *(pytest.param(seed, marks=pytest.mark.thorough) for seed in seeds[count:])]
