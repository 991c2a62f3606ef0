"""Marks for the cases of a test."""

import os
import shutil

import pytest

needs_a_kernel = pytest.mark.skipif(
    os.geteuid() != 0 or shutil.which("nft") is None, reason="needs root and Debian's nftables"
)


def first_and_thorough(first: object, *others: object) -> list[object]:
    """Return the cases for ``parametrize``. Continuous integration runs only the first."""
    values = (case if isinstance(case, tuple) else (case,) for case in others)
    return [first, *(pytest.param(*each, marks=pytest.mark.thorough) for each in values)]
