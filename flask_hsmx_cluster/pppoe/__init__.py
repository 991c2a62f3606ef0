"""PPPoE connections, which the active gateway dials."""
