"""Changes to sysctls, routing rules, routes, interfaces and nftables."""

from sample_app.lab import Lab

from ...harms import FACT, HARMLESS, IMPAIRMENT, INVISIBLE, MISLEADING, SILENT, Trait
from ..layouts import ROOMS
from ..machine import Machine, fault

#: An address on the WAN at which nobody answers.
_DEAD_ROUTER = "203.0.113.99"
_DEFAULT_ROUTE = f"default via {Lab.wan_router} dev wan0"


# Sysctls


@fault(SILENT)
def forwarding_off(machine: Machine) -> None:
    """A hardening script applies its sysctl.conf."""
    machine.sysctl("ip_forward", 0)


@fault(SILENT)
def guest_port_forwarding_off(machine: Machine) -> None:
    """A network manager configures the guest port with its defaults."""
    machine.sysctl("conf/lan1/forwarding", 0)


@fault(SILENT, needs="static")
def wan_forwarding_off(machine: Machine) -> None:
    """The same on the WAN, which stops only the answers."""
    machine.sysctl("conf/wan0/forwarding", 0)


@fault(INVISIBLE, role="passive", needs="own")
def proxy_arp(machine: Machine) -> None:
    """Guests with fixed addresses are to be served."""
    machine.sysctl("conf/lan1/proxy_arp", 1)


@fault(SILENT)
def arp_ignored(machine: Machine) -> None:
    """A recipe for load balancers silences ARP on the wrong port."""
    machine.sysctl("conf/lan1/arp_ignore", 8)


@fault(HARMLESS)
def tcp_tuned(machine: Machine) -> None:
    machine.sysctl("tcp_fin_timeout", 20)
    machine.sysctl("tcp_mtu_probing", 1)


@fault(HARMLESS)
def redirects_off_and_loose_rp_filter(machine: Machine) -> None:
    machine.sysctl("conf/all/send_redirects", 0)
    machine.sysctl("conf/all/rp_filter", 2)


# Rules and routes


@fault(SILENT, needs="static")
def rule_by_source(machine: Machine) -> None:
    """A table for the guests' uplink has only a default route, and catches the gateway's own answers too."""
    machine.add("route", f"{_DEFAULT_ROUTE} onlink table 100")
    machine.add("rule", f"from {ROOMS} lookup 100")


@fault(SILENT, needs="static", traits=Trait.ONE_NETWORK)
def rule_by_port(machine: Machine) -> None:
    """One port's guests are sent to a second uplink, which is dead."""
    machine.add("route", f"default via {_DEAD_ROUTER} dev wan0 onlink table 101")
    machine.add("rule", "iif lan0 lookup 101")


@fault(SILENT, traits=Trait.ONE_NETWORK)
def rule_by_mark(machine: Machine) -> None:
    """A VPN's kill switch outlives its tunnel."""
    machine.add("route", "unreachable default table 102")
    machine.add("rule", "fwmark 7 lookup 102")
    machine.add_chain("prerouting", 'iifname "lan1" meta mark set 7', priority=-150)


@fault(SILENT)
def rule_prohibits(machine: Machine) -> None:
    machine.add("rule", "iif lan1 prohibit")


@fault(SILENT)
def vpn_takes_all_traffic(machine: Machine) -> None:
    """A VPN client overrides the default route with two halves, and its tunnel is dead."""
    machine.add_interface("tun0", "172.20.0.2/24")
    for half in ("0.0.0.0/1", "128.0.0.0/1"):
        machine.add("route", f"{half} via 172.20.0.1")


@fault(SILENT, needs="own")
def default_route_deleted(machine: Machine) -> None:
    machine.run(f"ip route del {_DEFAULT_ROUTE}", undo=f"ip route add {_DEFAULT_ROUTE}")


@fault(SILENT, role="active", needs="shared")
def shared_routes_flushed(machine: Machine) -> None:
    """A network manager removes the routes that it does not know. They are the agent's to put back."""
    machine.run("ip route flush dev wan0")


@fault(SILENT, needs="static")
def second_default_route(machine: Machine) -> None:
    """A DHCP client hears the wrong server, and its route wins."""
    route = f"default via {_DEAD_ROUTER} dev wan0 onlink"
    machine.run(f"ip route prepend {route}", undo=f"ip route del {route}")


@fault(SILENT)
def container_network_overlaps(machine: Machine) -> None:
    """A container engine picks a part of the guest network for its bridge."""
    machine.add_interface("docker0", "10.5.255.1/24")


@fault(SILENT, needs="static")
def router_pinned_to_old_mac(machine: Machine) -> None:
    neighbour = f"{Lab.wan_router} dev wan0"
    machine.run(f"ip neigh replace {neighbour} lladdr 02:00:00:00:00:99 nud permanent", f"ip neigh del {neighbour}")


@fault(HARMLESS)
def management_routes(machine: Machine) -> None:
    """A management network gets its own interface, table and rule."""
    machine.add_interface("mgmt0", "192.168.77.2/24")
    machine.add("route", "172.30.0.0/16 via 192.168.77.1")
    machine.add("route", "default via 192.168.77.1 table 77")
    machine.add("rule", "from 192.168.77.0/24 lookup 77")


@fault(HARMLESS)
def caches_flushed(machine: Machine) -> None:
    """The kernel fills them again by itself."""
    machine.run("ip neigh flush all")
    machine.run("conntrack --flush")


# Interfaces


@fault(FACT, needs="static")
def wan_set_down(machine: Machine) -> None:
    if machine.lab.own_wan:
        machine.run_on_undo(f"ip route add {_DEFAULT_ROUTE}")
    machine.run("ip link set wan0 down", undo="ip link set wan0 up")


@fault(SILENT, needs="own")
def wan_lease_expired(machine: Machine) -> None:
    address = f"{machine.gateway.address('wan0')} dev wan0"
    machine.run_on_undo(f"ip route add {_DEFAULT_ROUTE}")
    machine.run(f"ip address del {address}", undo=f"ip address add {address}")


@fault(FACT)
def guest_port_set_down(machine: Machine) -> None:
    machine.run("ip link set lan1 down", undo="ip link set lan1 up")


@fault(SILENT)
def guest_port_bridged(machine: Machine) -> None:
    """A virtual machine is to be in the guest network."""
    machine.run("ip link add br0 up type bridge", undo="ip link del br0")
    machine.run("ip link set lan1 master br0")


@fault(SILENT)
def shaper_drops_everything(machine: Machine) -> None:
    """A bandwidth limit is computed as zero."""
    machine.run("tc qdisc add dev wan0 root pfifo limit 0", undo="tc qdisc del dev wan0 root")


@fault(IMPAIRMENT)
def sync_mtu_lowered(machine: Machine) -> None:
    machine.run("ip link set sync0 mtu 1280", undo="ip link set sync0 mtu 1500")


# nftables


@fault(SILENT)
def ruleset_flushed(machine: Machine) -> None:
    """``systemctl stop nftables`` takes the masquerading with it."""
    machine.nft("flush ruleset")
    machine.on_undo(machine.nft, machine.hotel.layout.firewall)


@fault(SILENT)
def forward_policy_drop(machine: Machine) -> None:
    """Docker does this when it starts."""
    machine.add_chain("forward", "policy drop")


@fault(SILENT)
def only_pings_forwarded(machine: Machine) -> None:
    """``ufw enable`` does this by default."""
    machine.add_chain("forward", "policy drop; meta l4proto { icmp, ipv6-icmp } accept")


@fault(SILENT, needs="static")
def answers_dropped(machine: Machine) -> None:
    """A rule against connections from outside forgets the established ones."""
    machine.add_chain("forward", 'iifname "wan0" drop')


@fault(SILENT, needs="static")
def snat_to_former_address(machine: Machine) -> None:
    machine.add_chain("postrouting", 'oifname "wan0" snat to 203.0.113.77', chain_type="nat", priority=90)


@fault(SILENT, traits=Trait.ONE_NETWORK)
def guests_not_tracked(machine: Machine) -> None:
    """A tuning guide saves the connection table, and masquerading needs it."""
    machine.add_chain("prerouting", f"ip saddr {ROOMS} notrack", priority=-300)


@fault(IMPAIRMENT)
def ssh_port_closed(machine: Machine) -> None:
    machine.add_chain("input", "tcp dport 22 reject with tcp reset")


@fault(IMPAIRMENT)
def database_port_closed(machine: Machine) -> None:
    machine.add_chain("input", "tcp dport 5432 drop")


@fault(HARMLESS)
def firewall_reloaded(machine: Machine) -> None:
    """The firmware replaces its table by the same one."""
    machine.nft(machine.hotel.layout.firewall)


@fault(MISLEADING)
def only_the_pool_forwarded(machine: Machine) -> None:
    """The firewall is tightened. No guest is affected."""
    machine.add_chain("forward", 'iifname "lan0" ip saddr != 10.0.0.10-10.0.0.250 drop')


@fault(HARMLESS)
def abuser_blocked(machine: Machine) -> None:
    machine.add_chain("forward", "counter; ip saddr 10.5.77.77 drop; tcp dport 25 reject")
