"""File synchronisation, by rsync."""
