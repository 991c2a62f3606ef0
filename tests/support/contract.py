"""What a host can rely on in both a real and a simulated pair. The lab and the web stage each run these tests."""

import json
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any

import pytest

from flask_hsmx_cluster.errors import AgentUnavailable, RequestRefused

PREFIX = "/network/cluster"
PAGES = (
    "",
    "revisions",
    "coverage",
    "verify",
    "firewall",
    "networks",
    "events",
    "history",
    "quarantine",
    "rehearsal",
    "api/status",
    "api/data",
    "api/events",
)


class Site(ABC):
    """A formed pair that runs ``contract_app``. A gateway is an object with ``call(verb, ...)``."""

    gateways: tuple[Any, Any]

    @abstractmethod
    def request(self, gateway: Any, method: str, path: str) -> tuple[int, str]: ...

    @abstractmethod
    def wait_until(self, condition: Callable[[], object]) -> None: ...

    @abstractmethod
    def set_power(self, gateway: Any, on: bool) -> None: ...

    @abstractmethod
    def set_agent(self, gateway: Any, on: bool) -> None: ...

    @abstractmethod
    def set_split(self, on: bool) -> None: ...

    def get(self, gateway: Any, path: str) -> Any:
        return json.loads(self.request(gateway, "GET", path)[1])

    def sell(self, gateway: Any, code: str) -> int:
        return self.request(gateway, "POST", f"/vouchers/{code}")[0]

    def wait_for_role(self, gateway: Any, role: str) -> None:
        self.wait_until(lambda: self.get(gateway, "/badge") == {"role": role, "may_write": role == "active"})

    def wait_until_ready(self) -> list[Any]:
        """Return the active and the passive gateway."""

        def is_ready(gateway: Any) -> bool:
            try:
                return gateway.call("status")["readiness"]["ready"]
            except AgentUnavailable:
                return False

        self.wait_until(lambda: all(map(is_ready, self.gateways)))
        return sorted(self.gateways, key=lambda gateway: gateway.call("status")["node"]["role"])


def list_alarms(gateway: Any) -> set[str]:
    return {alarm["key"] for alarm in gateway.call("status")["alarms"]}


class Contract:
    def test_only_the_active_gateway_holds_the_address_and_takes_writes(self, site: Site) -> None:
        active, passive = site.wait_until_ready()
        for gateway, role in ((active, "active"), (passive, "passive")):
            site.wait_for_role(gateway, role)
            status = gateway.call("status")
            assert {address["held"] for address in status["virtual_ips"]} == {gateway is active}
            assert {"database_shared", "database_standby", "hooks"} <= {p["key"] for p in status["readiness"]["proofs"]}
            assert [page for page in PAGES if site.request(gateway, "GET", f"{PREFIX}/{page}")[0] != 200] == []
        assert site.sell(active, "taken") == 200
        code, page = site.request(passive, "POST", "/vouchers/refused")
        assert code == 409
        assert "This gateway is passive" in page
        assert "http://10.0.0.100/" in page
        site.wait_until(lambda: "taken" in site.get(passive, "/vouchers"))
        assert "refused" not in site.get(active, "/vouchers")

    def test_a_failover_calls_the_hook_and_sends_the_signals(self, site: Site) -> None:
        active, passive = site.wait_until_ready()
        cursors = {gateway: gateway.call("events", limit=1)["events"][0]["id"] for gateway in site.gateways}
        assert active.call("failover")["to"] == passive.call("status")["node"]["name"]
        assert site.wait_until_ready() == [passive, active]
        site.wait_until(lambda: passive.call("status")["services"]["hooks"][0]["state"] == "done")
        site.wait_until(lambda: "active" in site.get(passive, f"/signals/{cursors[passive]}"))
        site.wait_until(lambda: "passive" in site.get(active, f"/signals/{cursors[active]}"))
        assert (site.sell(passive, "moved"), site.sell(active, "stale")) == (200, 409)

    def test_the_survivor_of_a_power_loss_serves_and_the_other_returns_passive(self, site: Site) -> None:
        active, passive = site.wait_until_ready()
        site.set_power(active, False)
        site.wait_for_role(passive, "active")
        site.wait_until(lambda: "peer" in list_alarms(passive))
        assert site.sell(passive, "alone") == 200
        with pytest.raises(RequestRefused, match="would not work"):
            passive.call("failover")
        site.set_power(active, True)
        assert site.wait_until_ready() == [passive, active]
        assert "alone" in site.get(active, "/vouchers")

    def test_a_stopped_agent_hands_over_and_its_pages_say_so(self, site: Site) -> None:
        active, passive = site.wait_until_ready()
        site.set_agent(active, False)
        site.wait_for_role(passive, "active")
        site.wait_for_role(active, "unknown")
        code, page = site.request(active, "GET", f"{PREFIX}/api/status")
        assert code == 503
        assert "agent is not running" in page
        assert site.sell(active, "down") == 409
        site.set_agent(active, True)
        assert site.wait_until_ready() == [passive, active]

    def test_the_loser_of_a_split_brain_keeps_its_rows_in_quarantine(self, site: Site) -> None:
        site.wait_until_ready()
        codes = dict(zip(site.gateways, ("left", "right"), strict=True))
        site.set_split(True)
        for gateway, code in codes.items():
            site.wait_for_role(gateway, "active")
            site.wait_until(lambda gateway=gateway: "degraded" in list_alarms(gateway))
            assert site.sell(gateway, code) == 200
        site.set_split(False)
        winner, loser = site.wait_until_ready()
        assert set(codes.values()) & set(site.get(winner, "/vouchers")) == {codes[winner]}
        (row,) = loser.call("quarantine")["rows"]
        assert (row["operation"], row["new_row"], row["state"]) == ("insert", {"code": codes[loser]}, "kept")
        assert row["text"].startswith(f"voucher {codes[loser]} created ")
        site.wait_until(lambda: any(key.startswith("quarantine") for key in list_alarms(winner)))
        assert loser.call("reapply", row_id=row["id"]) == {
            "made": True,
            "name": f"voucher {codes[loser]}",
            "changes": 1,
        }
        assert codes[loser] in site.get(winner, "/vouchers")
        assert loser.call("quarantine")["waiting"] == 0
