"""The heartbeat loop: it owns the sockets, the shared addresses and the decision core, and never blocks."""
