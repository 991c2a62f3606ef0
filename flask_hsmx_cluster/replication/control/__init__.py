"""The parts of the replication manager. They run in the agent, and tell the replicator what to do."""
