"""The parts of the replication manager. They run in the agent, and tell the replicator what to do.

The replicator is the agent's child process for PostgreSQL. Its side of each request is in ``handlers/``.
"""
