"""Guest networks, IP aliases and routes, which live on the active gateway."""
