"""Decides when data that was local begins to be shared, and asks about new tables that nobody has declared.

A firmware only declares what it wants shared. Each agent keeps a record of what it has shared so far (:mod:`.record`),
and replicates no more than that until it is safe, or an operator has answered (:mod:`.manager`).
"""
