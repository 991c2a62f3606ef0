"""Promotion and demotion: the write fence, sequences, the commit mode and subscriptions."""
