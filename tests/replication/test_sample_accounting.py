"""The sample's accounting commits in batches. An interrupted report loses no batch, and counts no byte twice."""

import contextlib
from unittest.mock import Mock

import psycopg
import pytest

from sample_app.lab.postgres import PostgresServer
from sample_app.portal import accounting, kernel, radius

GUESTS = 250
LOGINS = f"""CREATE TABLE guest_login AS
SELECT n::text AS session, n AS number, '' AS voucher, '' AS mac, '10.0.0.' || n AS address, now() AS started_at,
    now() + '1 day' AS ends_at, 0 AS seconds, 0::bigint AS sent_bytes, 0::bigint AS received_bytes, 'start' AS reported
FROM generate_series(1, {GUESTS}) AS n"""
TOTALS = "SELECT sent_bytes, received_bytes, count(*) FROM guest_login GROUP BY 1, 2 ORDER BY 1"


@pytest.fixture
def database(server: PostgresServer):
    with server.connect() as connection:
        connection.execute(LOGINS)
        yield connection


@pytest.fixture
def report(database, monkeypatch):
    """Give a function that reports once, when each guest's counters have reached a total."""
    counters = {}
    monkeypatch.setattr(kernel, "read_counters", lambda _way: dict(counters))
    monkeypatch.setattr(radius, "send_request", lambda *_: None)
    meters = accounting.Meter("sent"), accounting.Meter("received")

    def report(total: int) -> None:
        counters.update({f"10.0.0.{n + 1}": total for n in range(GUESTS)})
        accounting.report_usage(Mock(), database, *meters)

    return report


def test_batches_that_were_not_stored_go_into_the_next_report(database, report) -> None:
    database.execute("ALTER TABLE guest_login ADD CHECK (number <> 150 OR sent_bytes <> 10)")
    with pytest.raises(psycopg.errors.CheckViolation):
        report(10)
    assert database.execute(TOTALS).fetchall() == [(0, 0, 150), (10, 10, 100)]
    report(25)
    assert database.execute(TOTALS).fetchall() == [(25, 25, GUESTS)]


def test_a_commit_whose_answer_is_lost_is_not_repeated(database, report, monkeypatch) -> None:
    @contextlib.contextmanager
    def lose_answer():
        yield
        raise psycopg.OperationalError

    with monkeypatch.context() as patch, pytest.raises(psycopg.OperationalError):
        patch.setattr(database, "transaction", lose_answer)
        report(10)
    report(25)
    assert database.execute(TOTALS).fetchall() == [(25, 25, GUESTS)]


def test_bytes_go_to_the_newest_login_of_an_address_and_never_to_a_later_one(database, report) -> None:
    database.execute("UPDATE guest_login SET address = '10.0.0.250' WHERE number = 1")
    report(10)
    database.execute("UPDATE guest_login SET address = '10.0.0.1' WHERE number = 1")
    report(25)
    assert database.execute(TOTALS).fetchall() == [(15, 15, 1), (25, 25, GUESTS - 1)]
