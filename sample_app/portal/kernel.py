"""The portal in the kernel. Its rules never change: a guest is an element in each of four nftables sets.

So a packet costs no more in a full hotel than in an empty one, and a login leaves the other guests alone. A limit
drops packets, after a burst of one second. Queues would delay them, but the kernel loads HTB classes in quadratic time.
"""

import json
import re
import subprocess
from collections.abc import Collection
from dataclasses import dataclass

TABLE = "inet firmware_portal"
_OCTET = r"(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_DEVICE = re.compile(rf"[0-9a-f]{{2}}(:[0-9a-f]{{2}}){{5}} {_OCTET}(\.{_OCTET}){{3}}")
_SETS = f"""
table {TABLE} {{
    set permitted {{ type ether_addr . ipv4_addr; }}
    set too_fast {{ type ipv4_addr; limit rate over 1 mbytes/second; }}  # each element brings its own rate
    set too_fast_down {{ type ipv4_addr; limit rate over 1 mbytes/second; }}
    set metered {{ type ipv4_addr; }}
    set sent {{ type ipv4_addr; flags dynamic, timeout; timeout 1d; }}
    set received {{ type ipv4_addr; flags dynamic, timeout; timeout 1d; }}
}}
"""


@dataclass(frozen=True)
class Permit:
    """A device that may use the internet, at so many kbit/s each way. ``number`` is that of its login."""

    number: int
    mac: str
    address: str
    kbit: int

    def is_safe(self) -> bool:
        """Return whether the values are safe in an nft command.

        The gate has more privileges than the writer of the rows.
        """
        return self.kbit > 0 and _DEVICE.fullmatch(f"{self.mac} {self.address}") is not None


def load(port: str, permits: Collection[Permit]) -> None:
    """Let these devices pass, and no others. The rules change in one transaction, and the counters stay."""
    _run("nft", "-f", "-", stdin=_SETS + _render_rules(port) + "".join(map(_render_addition, permits)))


def change(ended: Collection[Permit], added: Collection[Permit]) -> None:
    """Block some devices and let others pass, in one transaction."""
    _run("nft", "-f", "-", stdin="".join((*map(_render_removal, ended), *map(_render_addition, added))))


def is_loaded() -> bool:
    """Return whether the rules are in the kernel. Another program may have removed them."""
    # Listing the table or one of its chains would read every element.
    return f"table {TABLE} {{\n\tchain" in _run("nft", "list chains inet")


def read_counters(way: str) -> dict[str, int]:
    """Return the bytes that each address has ``sent`` or ``received`` through this gateway."""
    listing = json.loads(_run("nft", "--json", f"list set {TABLE} {way}"))["nftables"]
    elements = (element["elem"] for item in listing for element in item.get("set", {}).get("elem", ()))
    return {element["val"]: element["counter"]["bytes"] for element in elements}


def _render_rules(port: str) -> str:
    guests = f'iifname {{ "{port}", "vm-{port}" }}'  # the vm- device exists with a virtual MAC
    return f"""
flush table {TABLE}
flush set {TABLE} permitted
flush set {TABLE} too_fast
flush set {TABLE} too_fast_down
flush set {TABLE} metered
table {TABLE} {{
    chain capture {{
        type nat hook prerouting priority dstnat;
        ether saddr . ip saddr @permitted accept
        {guests} meta nfproto ipv4 tcp dport 80 fib daddr type != local redirect
    }}
    chain patience {{
        # After a handover this gateway has no uplink. A guest that got an ICMP error would give up instead of retrying.
        type filter hook output priority filter;
        icmp type destination-unreachable icmp code net-unreachable drop
    }}
    chain upload {{
        ip saddr @too_fast drop
        update @sent {{ ip saddr counter }}
    }}
    chain gate {{
        type filter hook forward priority filter;
        ether saddr . ip saddr @permitted goto upload
        {guests} reject
        ip daddr @too_fast_down drop
        ip daddr @metered update @received {{ ip daddr counter }}
    }}
}}
"""


def _render_addition(permit: Permit) -> str:
    limit = f"limit rate over {permit.kbit * 125} bytes/second burst 1500 bytes"
    return (
        f"add element {TABLE} permitted {{ {permit.mac} . {permit.address} }}\n"
        f"add element {TABLE} too_fast {{ {permit.address} {limit} }}\n"
        f"add element {TABLE} too_fast_down {{ {permit.address} {limit} }}\n"
        f"add element {TABLE} metered {{ {permit.address} }}\n"
    )


def _render_removal(permit: Permit) -> str:
    return (
        f"delete element {TABLE} permitted {{ {permit.mac} . {permit.address} }}\n"
        f"delete element {TABLE} too_fast {{ {permit.address} }}\n"
        f"delete element {TABLE} too_fast_down {{ {permit.address} }}\n"
        f"delete element {TABLE} metered {{ {permit.address} }}\n"
    )


def _run(*argv: str, stdin: str = "") -> str:
    done = subprocess.run(argv, input=stdin, capture_output=True, text=True, timeout=600)  # for a boot's load
    if done.returncode:
        raise OSError(f"{argv[0]}: {done.stderr.strip()}")
    return done.stdout
