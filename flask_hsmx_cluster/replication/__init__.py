"""Database replication, by PostgreSQL's logical replication.

The agent's side is :mod:`.manager`. All SQL runs in a child process of the agent, the *replicator* (:mod:`.worker`).
The README in this folder has a map, and explains the terms and the cluster's own tables.
"""
