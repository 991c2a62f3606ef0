"""Shows what a gateway has archived, tables and files alike, and deletes an archive when an operator asks.

Nothing else ever deletes one. :mod:`..replication` and :mod:`..files` fill them.
"""
