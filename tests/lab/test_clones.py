"""A copy of a gateway, disk and all, is switched on beside it: a third machine, with the identity of one of the two."""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from sample_app.lab import Gateway, Lab, roles, wait_for_roles
from sample_app.lab.namespace import Namespace, run
from sample_app.lab.privileges import AGENT_UID, GROUP

from ..support.waiting import within
from .queries import alarm_keys


@contextmanager
def copy_of(lab: Lab, gateway: Gateway, same_machine: bool) -> Iterator[Gateway]:
    """Copy a gateway's disk while it is off, and start both.

    :param same_machine: the copy has its machine id and its MACs, too, as that of a virtual machine may.
    """
    cards = {port["ifname"]: port["address"] for port in json.loads(gateway.namespace.run("ip", "-j", "link"))}
    lab.faults.power_off(gateway)
    name = f"copy{int(same_machine)}"
    copy = Gateway(name, Namespace(f"{lab.name}-{name}"), lab.directory / name, gateway.app, gateway.addresses)
    run(["ip", "netns", "add", copy.namespace.name])
    for cable in lab.cables:
        port = lab.lans.get(cable, f"{cable}0")
        card = f"address {cards[port]}" if same_machine else ""
        near = f"link add {cable}-{name} up master br-{cable} type veth"
        lab.switch.ip(f"{near} peer name {port} {card} netns {copy.namespace.name}")
    copy.prepare(lab.router_address)
    for path in gateway.state.iterdir():
        if path.is_file() and not path.is_symlink() and (same_machine or path.name != "machine-id"):
            shutil.copy2(path, copy.state)
            os.chown(copy.state / path.name, AGENT_UID, GROUP)
    try:
        lab.faults.power_on(gateway)
        copy.start()
        for each in (gateway, copy):
            each.wait_until_ready()
        yield copy
    finally:
        copy.namespace.kill_all()
        copy.reap()
        run(["ip", "netns", "delete", copy.namespace.name])


def test_a_cloned_disk_stays_out_of_the_cluster(lab: Lab) -> None:
    with copy_of(lab, lab.b, same_machine=False) as copy:
        assert within(10, lambda: "foreign_machine" in alarm_keys(copy)), copy.log("agent")[-2000:]
        assert copy.role() == "standalone"
        assert wait_for_roles(lab) is lab.a
        lab.faults.power_off(lab.b)
        refuse_takeover(copy, "The other gateway is heard|answers for")  # beside the serving peer
        lab.faults.power_on(lab.b)
        lab.faults.power_off(lab.a)
        refuse_takeover(copy, "this gateway's identity is heard|answers for")  # beside its original
    lab.faults.power_on(lab.a)
    wait_for_roles(lab)


def refuse_takeover(copy: Gateway, why: str) -> None:
    with pytest.raises(RequestRefused, match=why):
        copy.call("take_over", by="Ann")
    assert "foreign_machine" in alarm_keys(copy)
    assert copy.role() == "standalone"


@pytest.mark.thorough
def test_a_cloned_identity_blocks_takeover_until_one_machine_is_gone(lab: Lab) -> None:
    with copy_of(lab, lab.b, same_machine=True) as copy:
        for each in (lab.b, copy):
            assert within(20, lambda each=each: "clone" in alarm_keys(each)), each.log("agent")[-2000:]
        assert lab.a.role() == "active"
        lab.faults.power_off(lab.a)
        assert not within(0.5, lambda: "active" in (lab.b.role(), copy.role()))
        assert not lab.b.holds(lab.virtual_ip)
        assert not copy.holds(lab.virtual_ip)
    assert within(10, lambda: lab.b.role() == "active"), lab.b.log("agent")[-2000:]
    lab.faults.power_on(lab.a)
    assert wait_for_roles(lab) is lab.b
    assert roles(lab) == {"a": "passive", "b": "active"}
