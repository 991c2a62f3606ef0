"""``python -m flask_hsmx_cluster.replication``: the replicator."""

from .worker import main

main()
