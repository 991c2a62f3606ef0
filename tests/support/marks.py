"""Marks for the cases of a test."""

from __future__ import annotations

import pytest


def first_and_thorough(first: object, *others: object) -> list[object]:
    """Return the cases for ``parametrize``. Continuous integration runs only the first."""
    values = (case if isinstance(case, tuple) else (case,) for case in others)
    return [first, *(pytest.param(*each, marks=pytest.mark.thorough) for each in values)]
