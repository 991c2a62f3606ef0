"""Pure decision logic, without sockets, clock, threads, disk, Flask or randomness."""
