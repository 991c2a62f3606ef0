"""Quarantine: rows that one gateway wrote and the other never received.

A rejoin saves them before it overwrites them (:mod:`..replication.storage.quarantine_store`). This package lets an
operator view them, and then discard them or *reapply* them on the active gateway.
"""
