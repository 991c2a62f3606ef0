"""Errors of the database driver become translatable sentences."""

from pathlib import Path

import psycopg
import pytest

from flask_hsmx_cluster.core.i18n.sentence import Sentence, collect_translation_keys
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure, translate_errors

FAILED = 'connection failed: connection to server at "192.0.2.2", port 5432 failed: '


def test_stopped_server_is_reported_as_not_running(tmp_path: Path) -> None:
    with pytest.raises(DatabaseFailure) as caught:
        connect(f"host={tmp_path}")
    assert caught.value.message.startswith("PostgreSQL cannot be reached: the server is not running or not listening")
    assert {"PostgreSQL cannot be reached", caught.value.remedy} <= set(
        collect_translation_keys(caught.value.as_dict())
    )


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (psycopg.OperationalError(FAILED + "No route to host"), ": the network is unreachable (192.0.2.2)."),
        (psycopg.errors.ConnectionTimeout("connection timeout expired"), ": the server did not answer in time."),
        (psycopg.OperationalError("the connection is lost"), ": the connection was closed unexpectedly."),
        (psycopg.OperationalError(FAILED + "FATAL:  too many clients"), ". PostgreSQL reports: too many clients."),
        (psycopg.errors.DiskFull("could not extend file"), ". PostgreSQL reports: could not extend file."),
    ],
)
def test_connection_error_names_its_cause(error: psycopg.Error, text: str) -> None:
    with pytest.raises(DatabaseFailure) as caught, translate_errors(Sentence("It failed")):
        raise error
    assert caught.value.message == f"It failed{text}"
