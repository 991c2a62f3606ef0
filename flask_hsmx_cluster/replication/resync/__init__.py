"""Bringing a database back in step: the initial copy, the rejoin and the comparison of rows."""
