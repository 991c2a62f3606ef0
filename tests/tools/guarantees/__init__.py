"""Generates ``docs/reference/guarantees.md`` and ``decisions.md``: ``python -m tests.tools.guarantees``."""
