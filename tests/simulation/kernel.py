"""An independent model of Linux: late expiry of leases, forwarding, and BPF socket filters."""

from collections.abc import Sequence
from functools import cache

from flask_hsmx_cluster.testing.machine.bpf import VLAN_TAG, VLAN_TAG_PRESENT, run_filter

#: The choices for ``CONFIG_HZ``.
TICKS_PER_S = (100, 250, 300, 1000)
#: The kernel's address timer: it expires leases 20 ms early, is rounded up, and pauses after each run, s.
EARLY_S = 0.02
ROUNDED_S = 0.25
PAUSE_S = 1.0
#: EtherTypes of tags: 802.1Q and 802.1ad.
CUSTOMER_TAG = b"\x81\x00"
SERVICE_TAG = b"\x88\xa8"


@cache
def max_expiry_delay_s(lease_s: float) -> float:
    """Return the longest delay with which any kernel expires a lease, s."""
    return max(
        max(PAUSE_S - EARLY_S + _slot_s(PAUSE_S, hz), ROUNDED_S + _slot_s(lease_s + ROUNDED_S, hz))
        for hz in TICKS_PER_S
    )


def _slot_s(timeout_s: float, hz: int) -> float:
    """Each level of the timer wheel reaches 63 slots ahead. The next level's slots are eight times as long."""
    ticks = 1
    while timeout_s * hz >= 63 * ticks:
        ticks *= 8
    return ticks / hz


def forwards(_device: str, _version: int) -> bool:
    """A simulated gateway always forwards, whatever the machine that runs the tests does."""
    return True


def add_vlan_tag(frame: bytes, vlan: int, priority: int = 0, kind: bytes = CUSTOMER_TAG) -> bytes:
    """Return the frame with an additional outer VLAN tag."""
    return frame[:12] + kind + (priority << 13 | vlan).to_bytes(2, "big") + frame[12:]


def received(program: Sequence[tuple[int, int, int, int]], frame: bytes, former_tag: int = 0) -> bytes:
    """Return what a packet socket with this classic BPF program reads of a frame; nothing if it is dropped.

    :param former_tag: the socket is on a VLAN's own port. Older kernels mark that tag as absent, and leave its value.
    """
    beside = {VLAN_TAG: former_tag, VLAN_TAG_PRESENT: 0}
    if frame[12:14] in (CUSTOMER_TAG, SERVICE_TAG):
        beside = {VLAN_TAG: int.from_bytes(frame[14:16], "big"), VLAN_TAG_PRESENT: 1}
        frame = frame[:12] + frame[16:]
    return run_filter(program, frame, beside)
