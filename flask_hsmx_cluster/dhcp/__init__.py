"""One DHCP lease for the uplink, which follows the active role."""
