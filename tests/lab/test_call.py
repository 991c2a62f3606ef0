"""The lab's telephone call loses exactly the packets that the network loses."""

import time

import pytest

from sample_app.lab import Call, Lab

_EVERY_TENTH = """
table inet lossy {
    chain input { type filter hook input priority 0; udp length 180 numgen inc mod 10 == 0 drop; }
}
"""


@pytest.mark.parametrize("address", [Lab.router_address, "fd00:0:0:1::254"])
def test_call_counts_the_lost_packets_of_each_direction(address: str) -> None:
    with Lab() as lab:
        lab.router.run("nft", "-f", "-", stdin=_EVERY_TENTH)
        with Call(lab.client, lab.router, address, per_second=1000) as call:
            end = time.monotonic() + 0.3
            assert call.survived(end)
            sent = sum(at <= end for times, _, _ in call.records() for at in times)
            assert call.count_lost(0, end) == (len(range(0, sent, 10)), 0)
