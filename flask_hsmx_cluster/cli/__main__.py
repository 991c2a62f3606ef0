"""``python -m flask_hsmx_cluster.cli``: the same as ``hsmx-cluster``."""

from .console import main

main()
