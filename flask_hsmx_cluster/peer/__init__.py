"""Pairing, joining, leaving, and requests between the two agents."""
