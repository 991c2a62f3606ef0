"""Holds one program under the name by which a running agent of version 0.2.0 starts it."""
