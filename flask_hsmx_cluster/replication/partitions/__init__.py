"""Gives the passive gateway's shared tables the partitions of the active gateway's.

:mod:`..storage.partition_register` records what became of each partition. :mod:`.plan` compares both gateways' records,
:mod:`.repeating` carries out a plan, and :mod:`.changes` has the SQL. :mod:`.follower` decides when while the streams
run, and :mod:`.catching_up` in an initial copy or a rejoin.
"""
