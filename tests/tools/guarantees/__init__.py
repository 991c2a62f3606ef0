"""Generates ``docs/guarantees.md`` and ``decisions.md``: ``python -m tests.tools.guarantees``."""
