"""The agent: the privileged process that joins the heartbeat, the peer and each feature's manager."""
