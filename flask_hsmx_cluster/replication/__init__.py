"""Database replication, by PostgreSQL's logical replication.

The agent's side is :mod:`.in_agent`. All SQL runs in its child process, the *replicator* (:mod:`.in_replicator`).
The README in this folder has a map, and explains the terms and the cluster's own tables.
"""
