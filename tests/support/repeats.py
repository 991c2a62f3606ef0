"""Repetitions of one kind: the default suite runs the first few, and the thorough one all."""

from __future__ import annotations

from collections.abc import Sequence

import pytest


def make_seed_params(count: int, seeds: Sequence[int]) -> list[object]:
    """Return seeds as test parameters. All but the first few have the mark ``thorough``."""
    return [*seeds[:count], *(pytest.param(seed, marks=pytest.mark.thorough) for seed in seeds[count:])]
