"""A simulated Linux machine, on which the unchanged agent runs."""
