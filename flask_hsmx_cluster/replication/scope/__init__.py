"""What is shared: the host's declarations, and the tables that they cover."""
