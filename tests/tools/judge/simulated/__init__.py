"""The simulated stage: the shipped decision cores with default settings, in the world of ``tests/simulation``."""
