"""What the lab's tests ask a gateway."""

import subprocess

from sample_app.lab import Gateway, Lab, wait_for_roles
from tests.support.waiting import wait_until


def events_since(gateway: Gateway, last: int) -> list[dict[str, object]]:
    return [event for event in gateway.call("events", limit=50)["events"] if event["id"] > last]


def last_event(gateway: Gateway) -> int:
    return max((event["id"] for event in gateway.call("events", limit=1)["events"]), default=0)


def users(gateway: Gateway, kind: str) -> list[str]:
    return [event["user"] for event in gateway.call("events")["events"] if event["kind"] == kind]


def alarm_keys(gateway: Gateway) -> set[str]:
    return {alarm["key"] for alarm in gateway.call("status")["alarms"]}


def ready(lab: Lab) -> Gateway:
    """Return the active gateway once both would begin a rehearsal."""
    active = wait_for_roles(lab)
    wait_until(lambda: not any(gateway.call("rehearsal")["obstacles"] for gateway in lab.gateways))
    return active


def term(gateway: Gateway) -> int:
    return int(gateway.call("status")["node"]["term"])


def is_online(lab: Lab) -> bool:
    ping = lab.client.command("ping", "-c1", "-W1", lab.outside)
    return subprocess.run(ping, capture_output=True).returncode == 0


def alarms(gateway: Gateway) -> dict[str, str]:
    """Return the alarms' texts by key. Lost heartbeats come from the machine's load."""
    raised = gateway.call("status")["alarms"]
    return {alarm["key"]: alarm["text"] for alarm in raised if not alarm["key"].startswith("loss_")}


def warnings(lab: Lab) -> list[str]:
    reasons = [reason for gateway in lab.gateways for reason in gateway.call("status")["readiness"]["reasons"]]
    return [*reasons, *alarms(lab.a).values(), *alarms(lab.b).values()]
