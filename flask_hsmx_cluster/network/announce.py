"""``python -m flask_hsmx_cluster.network.announce``: a running agent of 0.1.0 starts this after an upgrade."""

from ..linux.frames import main

if __name__ == "__main__":
    main()
