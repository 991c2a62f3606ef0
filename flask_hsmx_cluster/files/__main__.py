"""Entry point of the file worker."""

from .worker import main

main()
