"""Compares what decides how the two databases behave, besides their rows: functions, views, triggers and the like.

Each replicator reads its own catalog (:mod:`.catalog`, :mod:`.reader`). Each agent compares that with its peer's
(:mod:`.comparison`), works out how each difference ends (:mod:`.differences`), and raises the alarm (:mod:`.manager`).
Nothing is copied, because a firmware's migrations must find their own schema.
"""
