"""Generates ``docs/guarantees.md`` and ``decisions.md`` from the decision code: ``python -m tests.tools.guarantees``."""
