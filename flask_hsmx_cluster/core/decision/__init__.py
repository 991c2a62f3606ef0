"""Decides which gateway is active, and when it may write. It uses no sockets, clock, threads, disk or randomness.

The agent's heartbeat loop feeds events to :class:`.core.Core`, and performs the effects that it returns. ``README.md``
has a map of the files, and the words that they use. A *hard case* is a known way in which pairs fail;
``tests/tools/guarantees/decisions.md`` lists each by its key.
"""
