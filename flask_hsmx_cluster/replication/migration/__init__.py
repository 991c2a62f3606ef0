"""The host's migrations on a running pair: the command that applies them, and the checks of those run by hand."""
