"""Two gateways with copies of one disk, as a firmware maker's image makes them."""

import re

import pytest

from tests.machines.pair import SYNC, WAN, Pair


@pytest.mark.thorough
def test_gateways_from_one_image_become_a_pair(pair: Pair) -> None:
    first, second = pair.gateways.values()
    sold = first.sold()
    for gateway in (pair.passive, pair.active):
        gateway.run("flask cluster leave")
    first.copy_to(second)
    for gateway in (first, second):
        gateway.start(gateway.system)
    ends = {name: f"--sync {address}/30@eth1" for name, address in SYNC.items()}
    second.run(
        f"sed -i -e s/{SYNC['a']}/{SYNC['b']}/ -e s,{WAN['a']},{WAN['b']}, /etc/network/interfaces.d/* && "
        "ip address flush eth1 && ip address flush eth3 && systemctl restart networking && "
        f"flask cluster database prepare --listen {SYNC['b']} && systemctl restart postgresql"
    )
    created = first.run(
        f"flask cluster create --virtual-ip 10.0.0.100/24@eth0 --virtual-ip 203.0.113.4/29@eth3 {ends['a']}"
    )
    code = re.findall(r"Pairing code: (\S+)", created.stdout)[0]
    joined = second.run(f"flask cluster join {SYNC['a']} {ends['b']} <<<{code}")
    assert "have the same machine ID" in joined.stderr
    pair.wait_until_whole()
    assert second.sold() == sold
