"""``python -m flask_hsmx_cluster.files``: the process of files."""

from .worker import main

main()
