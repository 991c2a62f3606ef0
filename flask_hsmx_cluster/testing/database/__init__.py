"""A model of the two PostgreSQL servers and their replication, on top of the host's one database."""
