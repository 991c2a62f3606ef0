"""``hsmx-cluster upgrade``: installs a release on one gateway after the other. Start at :mod:`.procedure`."""
