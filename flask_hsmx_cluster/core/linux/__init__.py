"""The Linux kernel's interfaces: netlink, packet sockets, nftables, the boot clock."""
