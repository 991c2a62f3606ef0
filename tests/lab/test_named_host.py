"""A firmware that answers only to its name forms a pair, and is failed over through its virtual IP."""

import http.client
import json

from sample_app.lab import Lab, form, wait_for_roles

from ..support.waiting import within
from . import named_firmware


def test_failover_requested_through_the_virtual_ip_gets_an_http_response() -> None:
    with Lab(app=f"{named_firmware.__name__}:create_app") as lab:
        lab.start()
        form(lab)
        headers = {"Host": named_firmware.NAME, "X-HSMX-Cluster": "1", "Content-Type": "application/json"}
        for path, body in (("failover", {}), ("maintenance", {"on": True})):
            passive = lab.other(wait_for_roles(lab))
            connection = http.client.HTTPConnection(lab.virtual_ip, timeout=30)
            with lab.client.entered():
                connection.connect()
            connection.request("POST", f"/network/cluster/api/{path}", json.dumps(body), headers)
            with connection.getresponse() as answer:
                assert (answer.status, json.load(answer)) == (202, {"accepted": True})
            connection.close()
            assert within(30, lambda passive=passive: passive.holds(lab.virtual_ip))
