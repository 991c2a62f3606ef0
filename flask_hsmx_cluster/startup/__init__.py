"""Starts the agent whether or not the host's app can be loaded."""
