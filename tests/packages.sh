# What tests/run and tests/bench/run both install, as COMMAND:PACKAGE. Sourced by them.
# The quick tests, as root: a pair with databases, and the programs that unit tests try.
quick_needs=(
    ip:iproute2 nft:nftables ping:iputils-ping sysctl:procps setpriv:util-linux postgres:postgresql
    conntrackd:conntrackd conntrack:conntrack pppd:ppp rsync:rsync sshd:openssh-server ssh:openssh-client
)
lab_needs=(
    "${quick_needs[@]}" keepalived:keepalived pppoe-server:pppoe dnsmasq:dnsmasq-base kea-dhcp4:kea-dhcp4-server
    busybox:busybox dhclient:isc-dhcp-client etcd:etcd-server libfaketime:libfaketime
    /usr/bin/python3:python3 # for the stand-in for pppd
)
machines_needs=(
    debootstrap:debootstrap systemd-nspawn:systemd-container patchelf:patchelf nft:nftables ip:iproute2 dnsmasq:dnsmasq-base
)
