"""Gives the passive gateway's shared tables the partitions of the active gateway's.

:mod:`..storage.partition_register` records what became of each partition. :mod:`.plan` compares both gateways' records,
:mod:`.changes` has the SQL, and :mod:`.follower` decides when.
"""
