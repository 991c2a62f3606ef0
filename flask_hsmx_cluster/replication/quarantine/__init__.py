"""Quarantine: rows that one gateway wrote and the other never received."""
