"""Both gateways' own addresses: the section *Network interface*."""
