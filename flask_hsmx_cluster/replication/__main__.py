"""Entry point of the replication worker."""

from .worker import main

main()
