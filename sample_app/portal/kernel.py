"""The portal in the kernel: an nftables set of permitted guests, their counters, and their bandwidth limits."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Collection
from dataclasses import dataclass
from ipaddress import IPv4Address

TABLE = "inet firmware_portal"


@dataclass(frozen=True)
class Permit:
    """A device that may use the internet, at so many kbit/s each way."""

    session: str
    mac: str
    address: str
    kbit: int

    def is_safe(self) -> bool:
        """Return whether the values are safe in an nft rule.

        The gate has more privileges than the writer of the rows.
        """
        form = r"[0-9a-f]{16} [0-9a-f]{2}(:[0-9a-f]{2}){5} [0-9]{1,3}(\.[0-9]{1,3}){3}"
        return self.kbit > 0 and re.fullmatch(form, f"{self.session} {self.mac} {self.address}") is not None

    @property
    def queue(self) -> str:
        return f"1:{int(IPv4Address(self.address)) & 0xFFFF:x}"


def load(port: str, permits: Collection[Permit]) -> None:
    """Let these devices pass, and no others. The limits come first, and the rules change in one transaction."""
    queues = (
        [] if "htb 1:" in _run("tc", "qdisc", "show", "dev", port) else [f"qdisc replace dev {port} root handle 1: htb"]
    )
    queues += [
        f"class replace dev {port} parent 1: classid {permit.queue} htb rate {permit.kbit}kbit quantum 1514"
        for permit in permits
    ]
    _run("tc", "-batch", "-", stdin="".join(f"{line}\n" for line in queues))
    _run("nft", "-f", "-", stdin=_render_rules(port, permits))


def _render_rules(port: str, permits: Collection[Permit]) -> str:
    guests = f'iifname {{ "{port}", "vm-{port}" }}'  # the vm- device exists with a virtual MAC
    # Flushing a table leaves its counters alone.
    return (
        f"""
table {TABLE} {{ set permitted {{ type ether_addr . ipv4_addr; }}; }}
flush table {TABLE}
flush set {TABLE} permitted
table {TABLE} {{
    chain limits {{ }}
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
    chain gate {{
        type filter hook forward priority filter;
        ether saddr . ip saddr @permitted goto limits
        {guests} reject
        goto limits
    }}
}}"""
        + "".join(
            f"""
add element {TABLE} permitted {{ {permit.mac} . {permit.address} }}
add counter {TABLE} sent_{permit.session}
add counter {TABLE} received_{permit.session}
add rule {TABLE} limits ip saddr {permit.address} limit rate over {permit.kbit * 125} bytes/second drop
add rule {TABLE} limits ip saddr {permit.address} counter name sent_{permit.session}
add rule {TABLE} limits ip daddr {permit.address} counter name received_{permit.session} \
meta priority set {permit.queue}
"""
            for permit in permits
        )
        + "\n"
    )


def list_rules(port: str) -> str:
    """Return the kernel's current rules, for comparison with an earlier listing."""
    try:
        return _run("nft", "--stateless", f"list table {TABLE}") + _run("tc", "class", "show", "dev", port)
    except OSError:  # there is no such table
        return ""


def take_counters() -> dict[str, int]:
    """Return the bytes by counter and set them to 0 in the same step, so that none is counted twice."""
    return _query_counters("reset")


def drop_counters(but_of: Collection[str]) -> None:
    """Remove the counters of all sessions but these."""
    if over := [name for name in _query_counters("list") if name.partition("_")[2] not in but_of]:
        _run("nft", "-f", "-", stdin="".join(f"delete counter {TABLE} {name}\n" for name in over))


def _query_counters(verb: str) -> dict[str, int]:
    listing = json.loads(_run("nft", "--json", f"{verb} counters table {TABLE}"))["nftables"]
    return {item["counter"]["name"]: item["counter"]["bytes"] for item in listing if "counter" in item}


def _run(*argv: str, stdin: str = "") -> str:
    done = subprocess.run(argv, input=stdin, capture_output=True, text=True, timeout=30)
    if done.returncode:
        raise OSError(f"{argv[0]}: {done.stderr.strip()}")
    return done.stdout
