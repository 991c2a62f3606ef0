"""The scapy process. It reads one JSON line of requests at a time, and answers with the frames in hex."""

from __future__ import annotations

import json
import logging
import sys
from functools import cache
from ipaddress import ip_address

from ..core import logs

#: Offsets of the sender's and the target's IPv4 address in an ARP frame.
_SENDER_AT = 28
_TARGET_AT = 38


def _build_ipv4_frames(address: str, mac: str, asker: str) -> list[bytes]:
    """Build the ARP frames for an IPv4 address from templates.

    Scapy would take 0.5 ms for each of possibly thousands of frames.
    """
    packed = ip_address(address).packed
    announcements = [bytearray(frame) for frame in _build_arp_templates(mac, asker)]
    for frame in announcements[:-1]:
        frame[_SENDER_AT : _SENDER_AT + 4] = packed
    for frame in announcements:
        frame[_TARGET_AT : _TARGET_AT + 4] = packed
    return [bytes(frame) for frame in announcements]


@cache
def _build_arp_templates(mac: str, asker: str) -> tuple[bytes, ...]:
    """Return templates of both announcements and the probe, with 0.0.0.0 as the placeholder."""
    from scapy.layers.l2 import ARP, Ether

    nobody = "00:00:00:00:00:00"
    everybody = "ff:ff:ff:ff:ff:ff"
    address = "0.0.0.0"
    ether = Ether(src=mac, dst=everybody)
    return (
        bytes(ether / ARP(op="who-has", hwsrc=mac, psrc=address, hwdst=nobody, pdst=address)),
        bytes(ether / ARP(op="is-at", hwsrc=mac, psrc=address, hwdst=everybody, pdst=address)),
        bytes(
            Ether(src=asker, dst=everybody) / ARP(op="who-has", hwsrc=asker, psrc=address, hwdst=nobody, pdst=address)
        ),
    )


def _build_ipv6_frames(address: str, mac: str, router: bool, asker: str) -> list[bytes]:
    from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, IPv6
    from scapy.layers.l2 import Ether
    from scapy.utils6 import in6_getnsma, in6_getnsmac

    group = in6_getnsma(ip_address(address).packed)
    text = str(ip_address(group))
    return [
        bytes(
            Ether(src=mac, dst="33:33:00:00:00:01")
            / IPv6(src=address, dst="ff02::1", hlim=255)
            / ICMPv6ND_NA(tgt=address, R=int(router), S=0, O=1)
            / ICMPv6NDOptDstLLAddr(lladdr=mac)
        ),
        bytes(
            Ether(src=asker, dst=in6_getnsmac(group)) / IPv6(src="::", dst=text, hlim=255) / ICMPv6ND_NS(tgt=address)
        ),
    ]


def main() -> None:
    logs.set_up()
    logging.getLogger("scapy.runtime").setLevel(logging.ERROR)  # scapy's warnings about routes are irrelevant here
    for line in sys.stdin:
        try:
            built: list[list[str]] | str = [
                [frame.hex() for frame in _build_frames(*request)] for request in json.loads(line)
            ]
        except Exception as error:
            built = f"{type(error).__name__}: {error}"
        print(json.dumps(built), flush=True)


def _build_frames(address: str, mac: str, router: bool, asker: str) -> list[bytes]:
    if ip_address(address).version == 4:
        return _build_ipv4_frames(address, mac, asker)
    return _build_ipv6_frames(address, mac, router, asker)


if __name__ == "__main__":
    main()
