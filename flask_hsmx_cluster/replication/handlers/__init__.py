"""The parts of the replicator that handle the agent's requests. :mod:`..replicator` builds them."""
