"""The cluster's own tables and triggers in the host's database."""
