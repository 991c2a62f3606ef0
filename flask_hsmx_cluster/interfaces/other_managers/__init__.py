"""Other programs that configure the ports: systemd-networkd, NetworkManager, netplan and ifupdown."""
