"""What carries changes to the peer: publications, slots, subscriptions, origins, and the positions of sequences.

A *stream* is one subscription with its slot and publications. Commits wait for the main stream. Tables that are
declared as *bulk* have a second, asynchronous one.
"""
