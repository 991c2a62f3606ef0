"""A join finds an app's write at its start, and a local table repairs it."""

import psycopg
import pytest

from flask_hsmx_cluster.errors import AgentUnavailable
from flask_hsmx_cluster.startup.loader import is_agent_waiting_for_app
from sample_app.lab import Gateway, Lab, form, wait_for_roles

from ..support.waiting import within
from .hotel import needs_postgres
from .stand_ins import service_manager

pytestmark = needs_postgres
NOTE_START = "INSERT INTO started DEFAULT VALUES"


def release(gateway: Gateway, kind: str) -> None:
    gateway.environment["KIND_FILE"] = str(path := gateway.directory / "kind")
    path.write_text(kind)


def execute(gateway: Gateway, statement: str) -> int:
    with gateway.postgres_in_place().connect() as connection:
        connection.execute("SET ROLE hsmx")
        return connection.execute(statement).rowcount


def is_recorded_as_synced(gateway: Gateway) -> bool:
    with gateway.postgres_in_place().connect() as connection:
        return bool(connection.execute("SELECT FROM hsmx_cluster.followed WHERE table_name = 'started'").rowcount)


def read_alarms(gateway: Gateway) -> dict[str, str]:
    try:
        return {alarm["key"]: alarm["text"] for alarm in gateway.call("status")["alarms"]}
    except AgentUnavailable:
        return {"restart": ""}


def is_settled(gateway: Gateway) -> bool:
    """Return whether the agent runs, hears its peer, and is not about to restart with its app's new configuration."""
    try:
        status = gateway.call("status")
    except AgentUnavailable:
        return False
    roles = {status["node"]["role"], status["peer"]["role"]}
    return roles == {"active", "passive"} and not is_agent_waiting_for_app(status)


def restart_agent(gateway: Gateway) -> None:
    with service_manager(gateway):
        gateway.call("restart", within_s=60)
    assert within(20, lambda: is_settled(gateway))


def test_join_names_the_table_and_only_its_fence_is_lifted_when_it_becomes_local() -> None:
    with Lab(app="tests.lab.writing_firmware:create_app", postgres=True) as lab:
        for gateway in lab.gateways:
            release(gateway, "shared")
            gateway.postgres_in_place().start()
            execute(gateway, "CREATE TABLE started (id serial PRIMARY KEY); CREATE TABLE sale (id serial PRIMARY KEY)")
        lab.start()
        form(lab)
        assert within(20, lambda: "started is shared data" in read_alarms(lab.b).get("app_writes_at_start", ""))

        release(lab.b, "local")
        restart_agent(lab.b)
        wait_for_roles(lab, lab.a)
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            execute(lab.b, NOTE_START)

        release(lab.a, "local")
        restart_agent(lab.a)
        execute(lab.a, "INSERT INTO sale DEFAULT VALUES")
        unfinished = {"app_writes_at_start", "app_not_loaded", "scopes_differ", "restart"}
        assert within(40, lambda: unfinished.isdisjoint(read_alarms(lab.b)))
        assert within(20, lambda: is_settled(lab.b) and is_settled(lab.a))  # the alarms end just before B's restart
        execute(lab.b, NOTE_START)
        assert within(10, lambda: execute(lab.b, "TABLE sale") == 1)
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            execute(lab.b, "INSERT INTO sale DEFAULT VALUES")

        # If the table is shared again, it is copied anew once it is known whose rows count.
        execute(lab.a, "INSERT INTO started VALUES (-1)")
        execute(lab.b, "INSERT INTO started VALUES (-2)")
        assert within(20, lambda: not is_recorded_as_synced(lab.b))
        for gateway in lab.gateways:
            release(gateway, "shared")
            restart_agent(gateway)
        assert within(40, lambda: "kept_local" in read_alarms(lab.a))
        assert lab.a.call("choose_data")["names"] == ["public.started"]
        assert within(20, lambda: execute(lab.b, "SELECT FROM started WHERE id = -1"))
        assert within(20, lambda: not execute(lab.b, "SELECT FROM started WHERE id = -2"))
