"""Undeclared tables: the default rules, patterns, and what a formed pair keeps."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import Column, ForeignKey, Integer, MetaData, String, Table

from flask_hsmx_cluster.errors import ConfigError, RequestRefused
from flask_hsmx_cluster.replication.pair_scope import PairScope
from flask_hsmx_cluster.replication.rules import Shared
from flask_hsmx_cluster.replication.scope.declare import read_scope
from flask_hsmx_cluster.replication.scope.patterns import expand
from flask_hsmx_cluster.replication.scope.scope import Scope

VARIANTS = (
    "licenses licences LicenseKey licensing languages languagesettings performancesettings certificatestore "
    "sslcertificate tls_certificates firewallrule firewalls backupsettings system_license gateway_backups "
    "systemlanguage wan_interfaces alembic_version_portal"
)


def models(*names: str, **columns: list[Any]) -> MetaData:
    metadata = MetaData()
    for name, more in (dict.fromkeys(names, ()) | columns).items():
        Table(name, metadata, Column("id", Integer, primary_key=True), *more)
    return metadata


def kinds(scope: Scope) -> dict[str, str]:
    return {table.table: table.kind for table in scope.tables}


def tables_with_warnings(scope: Scope) -> set[str]:
    assert not any(finding.blocking for finding in scope.findings)
    return {finding.field.removeprefix("public.") for finding in scope.findings}


@pytest.mark.parametrize("name", VARIANTS.split())
def test_default_local_tables_are_local_in_every_spelling(name: str) -> None:
    scope = read_scope(models(name)).scope
    assert kinds(scope) == {name: "local"}
    assert not scope.findings


def test_rule_keyword_later_in_a_table_name_is_shared_with_a_warning() -> None:
    doubtful = {"guest_language", "config_backup", "productlicense", "ServerSSL"}
    scope = read_scope(models(*doubtful, "system_user", "voucher", "accesslog")).scope
    assert set(kinds(scope).values()) == {"shared"}
    assert tables_with_warnings(scope) == doubtful
    assert not read_scope(models("guest_language"), {"guest_language": "shared"}).scope.findings


def test_tables_that_shared_rows_refer_to_stay_shared() -> None:
    metadata = models(
        "languagepacks",
        "licenses",
        "firewalls",
        guest=[Column("language", ForeignKey("languages.id"))],
        languages=[Column("pack", ForeignKey("languagepacks.id"))],
        licensekeys=[Column("licence", ForeignKey("licenses.id"))],
        room=[Column("firewall", ForeignKey("firewalls.id"), info={"cluster": "local"})],
    )
    scope = read_scope(metadata).scope
    assert {table.table for table in scope.shared()} == {"guest", "room", "languages", "languagepacks"}
    assert tables_with_warnings(scope) == {"languages", "languagepacks"}


@pytest.mark.parametrize("word", ["local", "shared"])
def test_a_table_with_a_declared_column_stays_shared(word: str) -> None:
    scope = read_scope(models(licenses=[Column("serial", String, info={"cluster": word})])).scope
    assert kinds(scope) == {"licenses": "shared"}
    assert tables_with_warnings(scope) == {"licenses"}


@pytest.mark.parametrize("name", ["interface", "network_interfaces"])
@pytest.mark.parametrize("kind", ["none", "outside the key", "a number"])
def test_an_interface_table_that_cannot_be_filtered_is_local(name: str, kind: str) -> None:
    column = {
        "none": Column("address", String),
        "outside the key": Column("kind", String),
        "a number": Column("kind", Integer, primary_key=True),
    }[kind]
    scope = read_scope(models(**{name: [column]})).scope
    assert kinds(scope) == {name: "local"}
    assert tables_with_warnings(scope) == {name}


def test_an_ordinary_interface_table_is_shared_if_referred_to_or_declared() -> None:
    referred = read_scope(models("interface", vlan=[Column("interface", ForeignKey("interface.id"))])).scope
    declared = read_scope(models("interface"), {"interface": "shared"}).scope
    for scope in (referred, declared):
        assert (scope.tables[0].kind, scope.tables[0].rows) == ("shared", "")
    assert tables_with_warnings(referred) == {"interface"}
    assert not declared.findings


# ---- patterns ----


def test_exact_name_beats_patterns_and_a_longer_pattern_beats_a_shorter() -> None:
    declarations = {"rad*": "shared", "radacct*": "bulk", "radacct_old": "local", "radio": "local"}
    scope = read_scope(models("radcheck", "radacct", "radacct_old"), declarations).scope
    assert kinds(scope) == {"radcheck": "shared", "radacct": "bulk", "radacct_old": "local", "radio": "local"}


@pytest.mark.parametrize(
    ("pattern", "table", "covered"),
    [
        ("lease[46]", "public.lease4", True),
        ("lease?", "public.lease4_stat", False),
        ("lease*", "kea.lease4", False),
        ("hotel_*.room", "hotel_7.room", True),
        ("odd[name]", "public.odd[name]", True),
        ("*", "public.licenses", False),
        ("*", "public.interface", False),
        ("*", "public.alembic_version", False),
        ("*", "public.pppoe_session", True),
        ("backup_code*", "public.backup_codes", True),
    ],
)
def test_pattern_matches_the_expected_tables(pattern: str, table: str, covered: bool) -> None:
    schema, name = table.split(".")
    matched = expand(read_scope(None, {pattern: "shared"}).scope.patterns, [(schema, name)])
    assert [entry.name for entry in matched] == [table] * covered


def test_a_pattern_shares_no_table_of_another_database() -> None:
    assert not read_scope(None, {"*": "shared"}, elsewhere={"log": models("entry")}).scope.findings[0].blocking
    assert not read_scope(None, {"*": "local"}, elsewhere={"log": models("entry")}).scope.findings


def test_a_pattern_cannot_name_local_columns() -> None:
    with pytest.raises(ConfigError, match=r"rad\*"):
        read_scope(None, {"rad*": Shared(local=("seen",))})


def test_patterns_are_part_of_the_scope_digests() -> None:
    shared, bulk = (read_scope(None, {"kea.*": kind}).scope.digests() for kind in ("shared", "bulk"))
    assert shared.keys() == bulk.keys() == {"kea.*"}
    assert shared != bulk


def test_patterns_and_former_tables_survive_the_json_form() -> None:
    scope = read_scope(models("licenses", "interface"), {"kea.*": "shared"}).scope
    assert Scope.from_json(scope.to_json()) == scope


# ---- a formed pair ----


def test_existing_pair_keeps_its_shared_tables_until_dissolved() -> None:
    metadata = models("licenses", "languages", "voucher")
    pair = PairScope(read_scope(metadata).scope, lambda peer_id: ["public.licenses"])
    pair.update("b")
    assert pair.current.digests() == read_scope(metadata, {"licenses": "shared"}).scope.digests()
    (alarm,) = pair.alarms()
    assert (alarm.severity, "licenses" in alarm.text, "languages" in alarm.text) == ("warning", True, False)
    for peer_id in ("", "b"):
        pair.update(peer_id)
        assert kinds(pair.current)["licenses"] == "local"
        assert not list(pair.alarms())


def test_the_database_is_asked_again_if_it_did_not_answer() -> None:
    failures = [RequestRefused("PostgreSQL does not answer.")]

    def read_shared(peer_id: str) -> list[str]:
        if failures:
            raise failures.pop()
        return ["public.licenses"]

    pair = PairScope(read_scope(models("licenses")).scope, read_shared)
    with pytest.raises(RequestRefused):
        pair.update("b")
    assert pair.depends_on_peer
    pair.update("b")
    assert kinds(pair.current) == {"licenses": "shared"}
