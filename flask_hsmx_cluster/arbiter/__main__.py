"""Entry point of the arbiter worker, a separate process because the agent does not load TLS."""

from .worker import main

main()
