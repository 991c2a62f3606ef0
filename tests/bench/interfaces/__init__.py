"""What each feature costs through the command, the page and REST: ``./tests/bench/run interfaces``."""
