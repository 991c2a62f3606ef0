"""The replicator, the agent's child process for PostgreSQL. Start at :mod:`.worker`.

The agent's side of each request is in :mod:`..in_agent`.
"""
