"""Linux's constants that Python lacks on other systems, by module. A simulated machine is Linux everywhere."""

from types import SimpleNamespace

OS = SimpleNamespace(EFD_NONBLOCK=0o4000, O_PATH=0o10000000)
SELECT = SimpleNamespace(EPOLLIN=1)
SOCKET = SimpleNamespace(
    AF_NETLINK=16,
    AF_PACKET=17,
    IP_TRANSPARENT=19,
    IPV6_HOPLIMIT=52,
    IPV6_PKTINFO=50,
    IPV6_RECVHOPLIMIT=51,
    IPV6_RECVPKTINFO=49,
    NETLINK_ROUTE=0,
    PACKET_HOST=0,
    PACKET_OUTGOING=4,
    SO_BINDTODEVICE=25,
    SO_PEERCRED=17,
    SO_PRIORITY=12,
    SOCK_CLOEXEC=0o2000000,
    SOCK_NONBLOCK=0o4000,
)
TIME = SimpleNamespace(CLOCK_BOOTTIME=7)
