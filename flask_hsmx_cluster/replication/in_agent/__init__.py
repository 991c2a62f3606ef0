"""What runs in the agent, and tells the replicator what to do. :mod:`.manager` builds the parts.

The replicator is the agent's child process for PostgreSQL. Its side of each request is in :mod:`..in_replicator`.
"""
