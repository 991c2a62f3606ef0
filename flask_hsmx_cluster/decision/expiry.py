"""How late Linux removes an address whose lease has ended.

IPv4 (``check_lifetime``) and IPv6 (``addrconf_verify_rtnl``) each have one timer for all addresses. It is late for
one of two reasons:

- It pauses for a second after each run (``ADDRCONF_TIMER_FUZZ_MAX``). Any address that is added, renewed or expires
  causes a run, perhaps just before our lease ends.
- It is rounded up by at most 0.25 s (``ADDRCONF_TIMER_FUZZ``), and again to a slot of the timer wheel. The slots grow
  with the lease.
"""

from __future__ import annotations

#: A renewal may reach the kernel so much later than it was decided, s.
RENEWAL_LATE_S = 0.15


def kernel_late_s(lease_s: float) -> float:
    """Return how long an address can outlast a lease of this length, s, with any ``CONFIG_HZ`` from 100 to 1000."""
    if lease_s <= 13:
        return 1.1  # the pause, and a slot of 80 ms at 100 Hz
    if lease_s <= 32:
        return 2.3  # a slot of 2.05 s at 250 Hz
    return 5.4  # a slot of 5.12 s at 100 Hz


def grace_s(lease_s: float) -> float:
    """Return how long after the end of the other gateway's lease its addresses are certainly gone, s."""
    return kernel_late_s(lease_s) + RENEWAL_LATE_S
