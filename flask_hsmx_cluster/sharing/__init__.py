"""Decides when data that was local begins to be shared, and asks about tables that nothing declares.

Declarations only say what is to be shared. Each agent records what was local (:mod:`.record`), and keeps that out of
replication until it is safe, or an operator has answered (:mod:`.states`).
"""
