"""The node store: what a gateway remembers of itself, in SQLite."""
