"""Bringing a database back in sync: the initial copy, the rejoin and the comparison of rows."""
