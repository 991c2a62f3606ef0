"""An installer pulls one cable after the other."""

from sample_app.lab import Lab, Pinger, form, wait_for_roles
from tests.support.waiting import wait_until

from .hotel import alarms

#: Seconds to wait for a failover. A damped one would take a minute or more.
TIMEOUT_S = 30.0


def test_each_pulled_cable_of_the_active_gateway_moves_the_role_however_often() -> None:
    with Lab(wan=True, own_wan=True) as lab:
        lab.start()
        form(lab, ipv6=False)
        with Pinger(lab.client, lab.outside) as guest:
            for cable in ("lan", "lan", "wan", "wan", "lan", "wan"):
                active = wait_for_roles(lab)
                at = lab.faults.pull(active, cable)
                wait_until(lambda: lab.other(active).role() == "active", timeout_s=TIMEOUT_S)  # noqa: B023
                guest.wait_for_reply(at)
                wait_until(lambda: f"carrier_{cable}0" in alarms(active))  # noqa: B023
                lab.faults.plug(active, cable)
                assert wait_for_roles(lab) is lab.other(active)
