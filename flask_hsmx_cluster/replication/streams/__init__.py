"""What carries changes to the peer: publications, slots, subscriptions, and the positions of sequences."""
