"""The labels of quarantined rows, and their declaration."""

from dataclasses import replace

import pytest
from sqlalchemy import Column, Integer, MetaData, String, Table

from flask_hsmx_cluster.errors import ConfigError
from flask_hsmx_cluster.quarantine import label
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.replication.scope.rules import Shared
from flask_hsmx_cluster.replication.scope.scope import Scope


def scope_of(declared: Shared) -> Scope:
    metadata = MetaData()
    Table("guest", metadata, Column("id", Integer, primary_key=True), Column("room", String), Column("pin", String))
    return read_sharing_declarations(metadata, {"guest": declared}).scope


@pytest.mark.parametrize("column", ["password", "PasswordHash", "wifi_psk", "userPIN", "api_key", "reset_code", "pw"])
def test_secret_column_is_recognised(column: str) -> None:
    assert label.is_secret(column)


@pytest.mark.parametrize("column", ["code", "key", "passport", "shipping", "keyword", "name"])
def test_ordinary_column_is_not_secret(column: str) -> None:
    assert not label.is_secret(column)


def test_label_omits_secret_key_columns() -> None:
    key: dict[str, str | None] = {"user": "ann", "password": "x"}
    assert label.choose_label((), None, key, []) == "ann"
    assert label.format_change_name({"table_name": "account", "key": key}) == "account ann"


def test_label_uses_the_newest_values_and_is_shortened() -> None:
    chosen = label.choose_label(("room",), None, {"id": "1"}, [{"room": "old"}, None, {"room": "x" * 500}])
    assert chosen == "x" * (label.MAX_LABEL_LENGTH - 1) + "…"


def test_label_columns_are_left_out_of_scope_comparison() -> None:
    plain = scope_of(Shared())
    labelled = scope_of(Shared(label=("room",)))
    assert Scope.from_json(labelled.to_json()).tables[0].label == ("room",)
    assert labelled.digests() == plain.digests()


@pytest.mark.parametrize(("columns", "words"), [(("pin",), "secret"), (("floor",), "no column"), ("room", "tuple")])
def test_declaring_invalid_label_columns_is_refused(columns: tuple[str, ...], words: str) -> None:
    with pytest.raises(ConfigError, match=f"label: .*{words}"):
        scope_of(replace(Shared(), label=columns))
