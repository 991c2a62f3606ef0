"""Sequences, which logical replication omits. No number may be used twice. Start at :mod:`.sequences`."""
