"""Only the former path of the frame builder. The Linux interfaces are in :mod:`..linux`."""
