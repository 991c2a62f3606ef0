"""Rehearsals: a failover on purpose, measured as guests see it, on demand or in a weekly window."""
