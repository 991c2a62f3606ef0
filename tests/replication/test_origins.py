"""Advancing a replication origin that another session still holds."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from psycopg import errors

from flask_hsmx_cluster.replication.postgres.connections import Connection
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from flask_hsmx_cluster.replication.postgres.pgoutput import lsn_to_int
from flask_hsmx_cluster.replication.streams import origins, subscriptions
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateways import Gateway, TwoGateways

POSITION = "F/0"


@pytest.fixture
def passive(pair: Pair) -> Iterator[Gateway]:
    with closing(TwoGateways(pair)) as gateways:
        subscriptions.alter(gateways.b.connection, SUBSCRIPTION, "DISABLE")
        yield gateways.b


@pytest.fixture
def holder(passive: Gateway) -> Iterator[Connection]:
    with passive.server.connect() as connection, origins.write_under_origin(connection, SUBSCRIPTION):
        yield connection


def test_origin_is_advanced_once_it_is_free_even_inside_a_transaction(passive: Gateway, holder: Connection) -> None:
    start = len(passive.server.log())
    with passive.connection.transaction(), ThreadPoolExecutor() as executor:
        advanced = executor.submit(origins.advance_origin, passive.connection, SUBSCRIPTION, POSITION)
        wait_until(lambda: "pg_replication_origin_advance" in passive.server.log()[start:])  # a refused attempt
        holder.close()
        advanced.result()
    states = {state.name: state for state in subscriptions.read_subscription_states(passive.connection)}
    assert lsn_to_int(states[SUBSCRIPTION].origin_lsn) == lsn_to_int(POSITION)


def test_origin_that_stays_in_use_raises_an_error_that_names_the_process(
    passive: Gateway, holder: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(origins, "SLOT_TIMEOUT_S", 0.2)
    with pytest.raises(errors.ObjectInUse, match=f"PID {holder.info.backend_pid}"):
        origins.advance_origin(passive.connection, SUBSCRIPTION, POSITION)
