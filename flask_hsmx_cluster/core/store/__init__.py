"""The node store: this gateway's persistent state in SQLite."""
