# What tests/run and tests/bench/run both install, as COMMAND:PACKAGE. Sourced by them.
lab_needs=(
    ip:iproute2 nft:nftables ping:iputils-ping sysctl:procps setpriv:util-linux keepalived:keepalived
    postgres:postgresql conntrackd:conntrackd conntrack:conntrack pppd:ppp pppoe-server:pppoe
    dnsmasq:dnsmasq-base kea-dhcp4:kea-dhcp4-server busybox:busybox dhclient:isc-dhcp-client
    rsync:rsync sshd:openssh-server ssh:openssh-client etcd:etcd-server libfaketime:libfaketime
)
machines_needs=(debootstrap:debootstrap systemd-nspawn:systemd-container nft:nftables ip:iproute2 dnsmasq:dnsmasq-base)
