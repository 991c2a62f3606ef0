"""Compares the shared rows of both gateways, and repairs those that differ.

In the agent, :mod:`.manager` starts a comparison on request, or when :mod:`.differences` says that one is due. In the
passive gateway's replicator, :mod:`.verify_task` runs :mod:`.comparison`, and :mod:`.repair` on request.
"""
