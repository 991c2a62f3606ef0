"""Backs up the host app's database, and restores a backup into a running pair. Both log in as the app's role."""
