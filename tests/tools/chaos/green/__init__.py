"""The judge of green: changes to a running gateway, and whether "ready, no alarm" is still true (``tests/README.md``).

``changes`` lists the kinds, ``schedule`` draws episodes from a seed, ``verdict`` judges what was observed and
``report`` keeps and counts it. ``hotel`` is a pair with its ``guests`` and ``writers``, and ``machine`` changes one of
its gateways. ``episode`` plays one episode, and ``run`` plays many on several pairs.
"""
