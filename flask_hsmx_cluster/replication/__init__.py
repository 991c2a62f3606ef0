"""Database replication, by PostgreSQL's logical replication."""
