"""The parts of the replicator that handle the agent's requests. :mod:`..replicator` builds them.

The replicator is the agent's child process for PostgreSQL. The agent's side of each request is in ``control/``.
"""
