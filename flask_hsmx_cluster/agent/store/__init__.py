"""The node store: a gateway's persistent local state, in SQLite."""
