"""Which variables of the caller refuse a backup or a restore."""

import os
import sys
from unittest import mock

import pytest

from flask_hsmx_cluster.backup.login import Login
from flask_hsmx_cluster.backup.typed_database import require_apps_database
from flask_hsmx_cluster.errors import RequestRefused

URL = "postgresql+psycopg://hotel:secret@localhost/hotel"
UNIT = {
    "HOTEL_DSN": "postgres://hotel:secret@localhost/hotel",
    "REPORTS_URL": "postgresql:///reports",
    "RADIUS_DSN": "dbname=hotel user=radius",
    "DB_NAME": "hotel",
    "DB_HOST": "localhost",
    "DB_PORT": "5432",
    "REPORTS_DB_PORT": "5432",
    "SHOP_DB_HOST": "localhost",
    "SHOP_DB_NAME": "hotel",
    "PGPORT": "5432",
    "REDIS_HOST": "localhost",
    "USER": "hotel",
    "SECRET_KEY": "secret",
}


def check(typed: dict[str, str], unit: dict[str, str] = UNIT) -> None:
    with mock.patch.dict(os.environ, typed, clear=True):
        require_apps_database(URL, unit)


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        ("HOTEL_DSN", "postgresql://hotel:secret@localhost/scratch", "the database scratch"),
        ("HOTEL_DSN", "postgresql:///hotel?dbname=scratch&password=secret", "the database scratch"),
        ("HOTEL_DSN", "postgresql://localhost:5433/hotel", "port 5433"),
        ("HOTEL_DSN", "postgresql://192.0.2.1/hotel", "at 192.0.2.1"),
        ("HOTEL_DSN", "sqlite:///scratch.db", "the sqlite database scratch.db"),
        ("HOTEL_DSN", "postgresql://hotel:my@secret@localhost/scratch", "not shown"),
        ("HOTEL_DSN", "dbname=scratch password=secret", "the database scratch"),
        ("RADIUS_DSN", "dbname=hotel port=5433 password=secret", "port 5433"),
        ("HOTEL_DSN", "dbname= password=secret", "not shown"),
        ("HOTEL_DSN", "dbname=old host= password=secret", "not shown"),
        ("HOTEL_DSN", "dbname=old;password=secret", "not shown"),
        ("DB_PORT", "5433", "at 5433"),
        ("PGPORT", "5433", "at 5433"),
        ("SHOP_DB_HOST", "192.0.2.1", "at 192.0.2.1"),
        ("DB_HOST", "192.0.2.1", "at 192.0.2.1"),
        ("DB_NAME", "scratch", "the database scratch"),
        ("DB_NAME", "dbname=scratch password=secret", "the database scratch"),
        ("DATABASE_URL", "postgresql:///scratch", "the database scratch"),
    ],
)
def test_another_database_is_refused_with_both_names_and_no_password(name: str, value: str, shown: str) -> None:
    with pytest.raises(RequestRefused, match=f"Your {name} names .*{shown}.* uses the database hotel") as refused:
        check({name: value})
    assert "secret" not in refused.value.message + refused.value.remedy


@pytest.mark.parametrize(
    "typed",
    [
        UNIT,
        {"HOTEL_DSN": ""},
        {"HOTEL_DSN": "postgresql://postgres:other@127.0.0.1:5432/hotel?sslmode=require"},
        {"DATABASE_URL": "postgresql+psycopg2:///hotel?host=/var/run/postgresql/"},
        {"REPORTS_URL": "postgresql:///scratch", "TEST_DATABASE_URL": "postgresql:///scratch"},
        {"RADIUS_DSN": "host=localhost dbname=hotel", "DB_HOST": "127.0.0.1"},
        {"REPORTS_DB_PORT": "5441", "REDIS_HOST": "192.0.2.1"},
        {"USER": "root", "SECRET_KEY": "other", "PGDATABASE": "postgres"},
    ],
)
def test_the_same_database_and_other_variables_refuse_nothing(typed: dict[str, str]) -> None:
    check(typed)


@pytest.mark.parametrize(("name", "value"), [("PGHOST", "192.0.2.1"), ("PGPORT", "5432"), ("PGDATABASE", "scratch")])
def test_libpqs_variable_is_refused_if_the_url_leaves_its_part_open(name: str, value: str) -> None:
    unit = {"PGPORT": "5433", "PGDATABASE": "hotel"}
    with mock.patch.dict(os.environ, {name: value}, clear=True):
        require_apps_database("postgresql://localhost:5433/hotel", {})
        with pytest.raises(RequestRefused, match=f"Your {name} names .*{value}.* uses the database hotel .*5433"):
            require_apps_database("postgresql://", unit)


def test_login_goes_to_the_port_of_the_apps_variables() -> None:
    with (
        mock.patch.dict(os.environ, {"PGPORT": "5434"}),
        mock.patch("psycopg.connect", side_effect=LookupError) as connect,
        pytest.raises(LookupError),
    ):
        Login("postgresql:///hotel", lambda: mock.patch.dict(os.environ, {"PGPORT": "5433"}))
    assert "port=5433" in connect.call_args.args[0]


def test_a_usual_variable_refuses_nothing_if_the_app_uses_it_for_another_database() -> None:
    check({"DATABASE_URL": "postgresql:///scratch"}, {"DATABASE_URL": "postgresql:///reports"})


def test_a_variable_that_flask_has_read_from_a_developers_file_refuses_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    developers = {"HOTEL_DSN": "sqlite:///trial.db"}
    monkeypatch.setitem(sys.modules, "dotenv", mock.Mock(dotenv_values=lambda _path: developers))
    check(developers)
    with pytest.raises(RequestRefused):
        check({"HOTEL_DSN": "postgresql:///scratch"})
