"""Talking to PostgreSQL: connections, catalogs, row SQL and the logical decoding protocol."""
