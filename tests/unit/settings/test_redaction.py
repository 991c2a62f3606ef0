"""Rows and secrets stay out of alarms, events and the support file."""

from pathlib import Path

import pytest

from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.core.redaction import redact, redact_output, remove_row_values
from flask_hsmx_cluster.core.settings.keys import Key
from flask_hsmx_cluster.core.store.store import NodeStore
from flask_hsmx_cluster.replication.postgres.apply_errors import describe_apply_error
from flask_hsmx_cluster.services.subprocesses import CommandFailed, Program

SECRET = "hunter2hunter2"


@pytest.mark.parametrize(
    "message",
    [
        f"refused\nDETAIL:  Key (code)=(x) y\n{SECRET}) already exists.",
        f"refused: Key (code)=({SECRET}) is not present in table",
        f"refused: Schlüssel »(code)=({SECRET})« existiert bereits.",
        f"refused: Failing row contains (1, {SECRET}).",
        f'refused\nCONTEXT:  COPY t, line 1, column c: "{SECRET}"',
        f"refused\nLINE 1: INSERT INTO t VALUES ('{SECRET}')",
        f"refused\n[SQL: INSERT INTO t VALUES (%s)]\n[parameters: ('{SECRET}',)]",
        f'refused: invalid input syntax for type integer: "a" {SECRET}"',
        f'refused: invalid input value for enum mood: "{SECRET}',
        f'refused: malformed array literal: "{SECRET}"',
        f'refused: date/time field value out of range: "{SECRET}"',
        f'refused: value "{SECRET}" is out of range for type integer',
        f'refused: value "{SECRET * 40}" is out of range for type integer',
        f'refused: invalid octet value in "macaddr" value: "{SECRET}"',
        f'refused: syntax error in tsvector: "{SECRET}"',
        f'refused: time zone "{SECRET}" not recognized',
        f'refused: invalid value "{SECRET}" for "YYYY"',
        f"refused: ungültige Eingabesyntax für Typ integer: »{SECRET}«",
        f"refused\nKONTEXT:  COPY t, Zeile 1: {SECRET}",
        f"refused\nLIGNE 1 : INSERT INTO t VALUES ('{SECRET}')",
    ],
)
def test_row_data_is_redacted_from_database_errors(message: str, tmp_path: Path) -> None:
    store = NodeStore(tmp_path / "node.sqlite")
    store.store_event("test", "info", message, [message])
    [event] = store.events()
    store.close()
    for text in (describe_apply_error(message, "t"), redact(message, ()), event["text"], *event["evidence"]):
        assert text.startswith("refused")
        assert SECRET not in text
    assert SECRET.encode() not in (tmp_path / "node.sqlite").read_bytes()


def test_redacting_a_message_without_secrets_keeps_it_translatable() -> None:
    sentence = Sentence("it returned False")
    assert remove_row_values(sentence) is sentence
    assert redact_output(sentence) is sentence


@pytest.mark.parametrize(
    ("printed", "arguments"),
    [
        (f"refused postgresql://app:{SECRET}@db/app", []),
        (f"refused SECRET_KEY = {SECRET}", []),
        (f"refused with password: {SECRET}", []),
        pytest.param(f"refused password={'x' * 900}{SECRET}", [], id="long password"),
        pytest.param(f"refused\nDETAIL:  Failing row contains ({'x' * 9000}\n{SECRET}).", [], id="long row"),
        (f"refused\nDETAIL:  Failing row contains (1, a\n{SECRET}).", []),
        (f"refused -----BEGIN PRIVATE KEY-----\n{SECRET}", []),
        (f"refused scrypt:32768:8:1$salt${SECRET}", []),
        (f"refused {SECRET}", ["--db-password", SECRET]),
        (f"refused {SECRET}", [f"--token={SECRET}"]),
        (f"refused {SECRET}", [f"https://example.com/{SECRET}"]),
        (f"refused {SECRET[::-1]}", []),
    ],
)
def test_secrets_are_redacted_from_failed_command_errors(
    printed: str, arguments: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PGPASSWORD", SECRET[::-1])
    (tmp_path / "output").write_text(printed)
    with pytest.raises(CommandFailed, match="failed with status 3: refused") as caught:
        Program(["/bin/sh", "-c", 'cat "$0"; exit 3', str(tmp_path / "output"), *arguments], "").wait_for_success(60)
    assert SECRET not in caught.value.message
    assert SECRET[::-1] not in caught.value.message


def test_truncated_line_of_command_output_is_left_out_of_the_error_message() -> None:
    with pytest.raises(CommandFailed, match=r"failed with status 3\.$"):
        Program(["/bin/sh", "-c", "printf 'password=%09000d' 0; exit 3"], "").wait_for_success(60)


def test_no_file_contains_the_cluster_key_after_the_gateway_leaves_the_cluster(tmp_path: Path) -> None:
    key = Key(1, bytes(range(100, 132)))
    store = NodeStore(tmp_path / "node.sqlite")
    with store.file.open_cache_clearing_session() as session:
        store._write_keys(session, [key])
    assert any(key.secret in path.read_bytes() for path in tmp_path.iterdir())
    store.forget_cluster()
    assert not any(key.secret in path.read_bytes() for path in tmp_path.iterdir())
    store.close()
