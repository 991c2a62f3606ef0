"""The portal's cluster configuration: its services and guest checks."""

import sys
from pathlib import Path
from typing import Any

from .site import Site

_DNSMASQ = ["/usr/sbin/dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=", "--log-facility=-"]
_FORWARDS = ["/bin/grep", "-qx", "1", "/proc/sys/net/ipv4/ip_forward"]


def build_cluster_config(site: Site) -> dict[str, Any]:
    """Return keys of the app's configuration."""
    dns = [*_DNSMASQ, "--no-resolv", "--no-hosts", "--local-service", f"--server={site.resolver}"]
    dhcp = [
        *_DNSMASQ,
        "--port=0",
        "--no-ping",
        "--quiet-dhcp",
        "--dhcp-authoritative",
        f"--dhcp-range={site.pool},12h",
        f"--dhcp-leasefile={site.leases}",
        f"--dhcp-option=option:router,{site.address}",
        f"--dhcp-option=option:dns-server,{site.address}",
        f"--conf-dir={Path(site.socket).parent},*.dhcp",  # further options of this gateway
    ]
    each = {"port": site.port, "every_s": 2}
    return {
        "HSMX_CLUSTER_SERVICES": [
            {
                "name": "Permitted guests",
                "run": [sys.executable, "-m", "sample_app.portal.gate"],
                "runs_on": "both",
                "refresh_socket": site.socket,
            },
            {"name": "DNS", "run": dns, "runs_on": "both"},
            {"name": "DHCP", "run": dhcp},
            {"name": "RADIUS accounting", "run": [sys.executable, "-m", "sample_app.portal.accounting"]},
        ],
        "HSMX_CLUSTER_GUEST_CHECKS": [
            {"kind": "portal", "ask": "/welcome", "runs_on": "both", **each},
            # The passive gateway has no DHCP server or uplink to check. A command tests whether it would do better.
            {"kind": "dhcp", "command": [*dhcp, "--test"], **each},
            {"kind": "dns", "ask": site.probe_name, "command": [*dns, "--test"], **each},
            {"kind": "uplink", "ask": site.probe_host, "command": _FORWARDS, **each},
        ],
    }
