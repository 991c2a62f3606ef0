"""Entry point of the worker that runs services and hooks."""

from .worker import main

main()
