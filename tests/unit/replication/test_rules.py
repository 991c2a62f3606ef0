"""Undeclared tables: the default rules, patterns, and what a formed pair keeps."""

import shlex
from typing import Any

import pytest
from sqlalchemy import Column, ForeignKey, Integer, MetaData, String, Table

from flask_hsmx_cluster.config import Config
from flask_hsmx_cluster.errors import ConfigError
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.replication.scope.pair_scope import PairScope
from flask_hsmx_cluster.replication.scope.patterns import expand
from flask_hsmx_cluster.replication.scope.rules import Shared
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.scope.site_tables import advise_sharing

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
def test_tables_that_are_local_by_default_are_recognised_in_every_spelling_of_their_name(name: str) -> None:
    scope = read_sharing_declarations(models(name)).scope
    assert kinds(scope) == {name: "local"}
    assert not scope.findings


def test_table_with_a_local_keyword_in_mid_name_is_shared_with_a_warning() -> None:
    doubtful = {"guest_language", "config_backup", "productlicense", "ServerSSL"}
    scope = read_sharing_declarations(models(*doubtful, "system_user", "voucher", "accesslog")).scope
    assert set(kinds(scope).values()) == {"shared"}
    assert tables_with_warnings(scope) == doubtful
    assert not read_sharing_declarations(models("guest_language"), {"guest_language": "shared"}).scope.findings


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
    scope = read_sharing_declarations(metadata).scope
    assert {table.table for table in scope.shared()} == {"guest", "room", "languages", "languagepacks"}
    assert tables_with_warnings(scope) == {"languages", "languagepacks"}


@pytest.mark.parametrize("word", ["local", "shared"])
def test_a_table_with_a_declared_column_stays_shared(word: str) -> None:
    scope = read_sharing_declarations(models(licenses=[Column("serial", String, info={"cluster": word})])).scope
    assert kinds(scope) == {"licenses": "shared"}
    assert tables_with_warnings(scope) == {"licenses"}


@pytest.mark.parametrize("name", ["interface", "network_interfaces"])
@pytest.mark.parametrize("kind", ["none", "outside the key", "a number"])
def test_network_interface_table_is_not_replicated_if_no_row_filter_fits_it(name: str, kind: str) -> None:
    column = {
        "none": Column("address", String),
        "outside the key": Column("kind", String),
        "a number": Column("kind", Integer, primary_key=True),
    }[kind]
    scope = read_sharing_declarations(models(**{name: [column]})).scope
    assert kinds(scope) == {name: "local"}
    assert tables_with_warnings(scope) == {name}


def test_interface_table_is_shared_if_another_table_references_it_or_it_is_declared() -> None:
    referred = read_sharing_declarations(
        models("interface", vlan=[Column("interface", ForeignKey("interface.id"))])
    ).scope
    declared = read_sharing_declarations(models("interface"), {"interface": "shared"}).scope
    for scope in (referred, declared):
        assert (scope.tables[0].kind, scope.tables[0].rows) == ("shared", "")
    assert tables_with_warnings(referred) == {"interface"}
    assert not declared.findings


# ---- patterns ----


def test_exact_name_beats_patterns_and_a_longer_pattern_beats_a_shorter() -> None:
    declarations = {"rad*": "shared", "radacct*": "bulk", "radacct_old": "local", "radio": "local"}
    scope = read_sharing_declarations(models("radcheck", "radacct", "radacct_old"), declarations).scope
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
    matched = expand(read_sharing_declarations(None, {pattern: "shared"}).scope.patterns, [(schema, name)])
    assert [entry.name for entry in matched] == [table] * covered


def test_table_name_pattern_does_not_share_tables_of_another_database() -> None:
    assert (
        not read_sharing_declarations(None, {"*": "shared"}, elsewhere={"log": models("entry")})
        .scope.findings[0]
        .blocking
    )
    assert not read_sharing_declarations(None, {"*": "local"}, elsewhere={"log": models("entry")}).scope.findings


def test_declaring_local_columns_for_a_table_name_pattern_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"rad\*"):
        read_sharing_declarations(None, {"rad*": Shared(local=("seen",))})


def test_table_name_patterns_affect_the_digests_of_the_replication_scope() -> None:
    shared, bulk = (read_sharing_declarations(None, {"kea.*": kind}).scope.digests() for kind in ("shared", "bulk"))
    assert shared.keys() == bulk.keys() == {"kea.*"}
    assert shared != bulk


def test_table_patterns_and_formerly_shared_tables_survive_a_json_round_trip() -> None:
    scope = read_sharing_declarations(models("licenses", "interface"), {"kea.*": "shared"}).scope
    assert Scope.from_json(scope.to_json()) == scope


# ---- the site's key ----


def test_key_shares_what_the_firmware_leaves_to_a_guess_and_nothing_else() -> None:
    declarations = {"voucher": "local", "rad*": "bulk", "cache_*": "local"}
    key = ["license_plate", "minibar", "spa.booking", "voucher", "radacct", "cache_1", "alembic_version"]
    metadata = models("license_plate", "license", "voucher", "alembic_version")
    declared = read_sharing_declarations(metadata, declarations, site_tables=key)
    shared = {table.name for table in declared.scope.shared()}
    assert shared == {"public.license_plate", "public.minibar", "spa.booking"}
    overruled = {warning.field for warning in declared.warnings if warning.key == "table_overruled"}
    assert overruled == {"public.voucher", "public.cache_1", "public.alembic_version"}


def test_key_is_left_out_of_the_digests_that_the_gateways_compare() -> None:
    metadata = models("license_plate", "voucher")
    pairs = [
        PairScope(read_sharing_declarations(metadata, site_tables=key).scope) for key in ([], ["license_plate", "x"])
    ]
    assert pairs[0].digests() == pairs[1].digests() == pairs[0].current.digests() != pairs[1].current.digests()


def test_table_that_is_shared_against_its_name_has_the_digest_of_the_last_release() -> None:
    metadata = models("licenses", "languages", "voucher")
    pair = PairScope(read_sharing_declarations(metadata).scope)
    pair.exceptions = (TableScope("public", "licenses", "shared"),)
    assert pair.digests() == read_sharing_declarations(metadata, {"licenses": "shared"}).scope.digests()


@pytest.mark.parametrize("names", [["minibar"], ["a", "spa.b"], ["it's", "$(x)"], ["two words", "a,b", "[x]"]])
def test_advised_line_gives_the_key_these_tables(names: list[str]) -> None:
    [line] = shlex.split(advise_sharing(names).split("`")[1])
    config = Config.load(dict([line.split("=", 1)]), firmware_version="1")
    assert {name.removeprefix("public.") for name in config.shared_tables} == set(names)


@pytest.mark.parametrize("value", ["rad*", "pg_catalog.pg_class", "a.", [1], {"a": "shared"}, "[a"])
def test_invalid_key_is_refused_by_its_name(value: object) -> None:
    with pytest.raises(ConfigError, match="HSMX_CLUSTER_SHARED_TABLES"):
        Config.load({"HSMX_CLUSTER_SHARED_TABLES": value}, firmware_version="1")
