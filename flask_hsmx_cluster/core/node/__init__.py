"""One gateway in its cluster: the agent, its managers and jobs, and its requests to the peer.

This folder is the frame into which the features plug. It does the work that may block, on threads beside the heartbeat
loop (``core/heartbeat/``), and leaves the choice of role to ``core/decision/``. Start at :mod:`.agent` and
:mod:`.manager`.
"""
