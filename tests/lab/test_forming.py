"""Forming, settings and leaving over real links: real ARP, real firewalls, real web apps in between."""

from typing import Any

import pytest

from flask_hsmx_cluster.errors import ChecksFailed, PairingFailed, RequestRefused
from sample_app.lab import Gateway, Lab, roles, wait_for_roles

from ..support.waiting import within

WRONG_CODE = "0000-0000-0000-0000-0000"


def ends_of(gateway: Gateway) -> dict[str, Any]:
    current = gateway.call("settings")
    return {link["kind"]: link["ends"][current["node_id"]] for link in current["settings"]["links"]}


def edited(gateway: Gateway, **advanced: int) -> dict[str, Any]:
    current = gateway.call("settings")
    current["settings"]["advanced"].update(advanced)
    return dict(gateway.call("propose", settings=current["settings"], base_revision=current["revision"]))


def hold_s(gateway: Gateway) -> int:
    return int(gateway.call("settings")["settings"]["advanced"]["boot_hold_s"])


def test_settings_saved_on_either_gateway_apply_to_both(lab: Lab) -> None:
    for gateway, value in ((lab.a, 4), (lab.b, 5)):
        assert edited(gateway, boot_hold_s=value)["delivered"]
        assert (hold_s(lab.a), hold_s(lab.b)) == (value, value)
    assert wait_for_roles(lab) is lab.a


@pytest.mark.thorough
def test_settings_reach_a_gateway_that_was_off(lab: Lab) -> None:
    lab.faults.power_off(lab.b)
    assert not edited(lab.a, boot_hold_s=3)["delivered"]
    assert lab.a.call("settings")["pending"]
    lab.faults.power_on(lab.b)
    assert within(20, lambda: not lab.a.call("settings")["pending"])
    assert hold_s(lab.b) == 3
    wait_for_roles(lab, lab.a)


def test_a_virtual_ip_that_another_machine_uses_is_refused(lab: Lab) -> None:
    current = lab.a.call("settings")
    router = lab.virtual_ip.rsplit(".", 1)[0] + ".254"
    current["settings"]["virtual_ips"][0]["address"] = f"{router}/24"
    with pytest.raises(ChecksFailed) as failed:
        lab.a.call("propose", settings=current["settings"], base_revision=current["revision"])
    assert [finding.key for finding in failed.value.findings] == ["virtual_ip_in_use"]


def test_a_gateway_can_leave_and_join_again(lab: Lab) -> None:
    ends = ends_of(lab.b)
    address = ends_of(lab.a)["sync"]["address"].split("/")[0]
    assert lab.b.call("leave") == {"left": True, "peer_informed": True}
    assert roles(lab) == {"a": "active", "b": "standalone"}
    code = lab.a.call("pairing_code")["code"]
    with pytest.raises(PairingFailed):
        lab.b.call("join", address=address, code=WRONG_CODE, ends=ends)

    lab.a.namespace.run(
        "nft",
        "add table inet shut; add chain inet shut i { type filter hook input priority 0; };"
        "add rule inet shut i udp dport 5555 drop",
    )
    with pytest.raises(ChecksFailed) as failed:
        lab.b.call("join", address=address, code=code, ends=ends)
    lab.a.namespace.run("nft", "delete table inet shut")
    blocking = [finding for finding in failed.value.findings if finding.blocking]
    assert {finding.key for finding in blocking} == {"heartbeat_unreachable"}
    assert all("from gateway-b to gateway-a" in finding.text for finding in blocking)
    assert roles(lab) == {"a": "active", "b": "standalone"}

    lab.b.call("join", address=address, code=code, ends=ends)
    assert wait_for_roles(lab) is lab.a
    with pytest.raises(RequestRefused):
        lab.a.call("pairing_code")


def test_active_gateway_hands_over_before_it_leaves_the_cluster(lab: Lab) -> None:
    wait_for_roles(lab, lab.a)
    assert lab.a.call("leave")["peer_informed"]
    assert roles(lab) == {"a": "standalone", "b": "active"}
    assert not lab.a.holds(lab.virtual_ip)
    assert lab.b.holds(lab.virtual_ip)
