"""Creating a cluster, joining, leaving and replacing a gateway, and the checks before that."""
