"""What one gateway writes can be stored on the other one, or it is said beforehand why not."""

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flask_hsmx_cluster.errors import Finding
from flask_hsmx_cluster.replication.scope.table_schema import (
    ColumnLayout,
    Layout,
    compare_layouts,
    list_differing_columns,
    type_fits_into,
)

ID = ColumnLayout("id", "bigint", required=True)
CODE = ColumnLayout("code", "character varying(20)")
TABLE = "public.voucher"


def layout(*columns: ColumnLayout, key: tuple[str, ...] = ("id",), constraints: tuple[str, ...] = ()) -> Layout:
    return Layout(TABLE, columns, key, constraints)


def finding_keys(active: Layout, passive: Layout) -> list[tuple[str, bool]]:
    """Return key and severity of what keeps gw-b from following gw-a."""
    findings = compare_layouts({TABLE: active}, {TABLE: passive}, "gw-a", "gw-b")
    assert all(finding.text and finding.remedy and "gw-" in finding.text for finding in findings)
    return [(finding.key, finding.blocking) for finding in findings]


def only(findings: list[Finding]) -> Finding:
    (finding,) = findings
    return finding


def test_equal_tables_do_not_differ() -> None:
    assert finding_keys(layout(ID, CODE), layout(CODE, ID)) == []


def test_missing_table_finding_names_the_gateway_to_migrate_first() -> None:
    finding = only(compare_layouts({TABLE: layout(ID)}, {}, "gw-a", "gw-b"))
    assert finding.key == "schema_table_missing"
    assert finding.blocking
    assert finding.remedy.startswith("Run the firmware's migration on gw-b")
    assert compare_layouts({}, {TABLE: layout(ID)}, "gw-a", "gw-b") == [], "more is no harm"


def test_missing_column_is_reported() -> None:
    finding = only(compare_layouts({TABLE: layout(ID, CODE)}, {TABLE: layout(ID)}, "gw-a", "gw-b"))
    assert finding.key == "schema_column_missing"
    assert "no column code on gw-b" in finding.text
    assert finding.blocking
    assert "migration on gw-b" in finding.remedy


@pytest.mark.parametrize(
    ("more", "expected"),
    [
        (ColumnLayout("price", "integer"), [("schema_column_more", False)]),
        (ColumnLayout("price", "integer", required=True, filled=True), [("schema_column_more", False)]),
        (ColumnLayout("price", "integer", required=True), [("schema_column_required", True)]),
        (ColumnLayout("price", "integer", travels=False, required=True, generated=True), []),
        (ColumnLayout("note", "text", travels=False), []),
        (ColumnLayout("note", "text", travels=False, required=True), [("schema_column_required", True)]),
    ],
)
def test_extra_columns_on_the_passive_gateway_are_reported(
    more: ColumnLayout, expected: list[tuple[str, bool]]
) -> None:
    assert finding_keys(layout(ID), layout(ID, more)) == expected


def test_local_columns_are_not_compared() -> None:
    assert finding_keys(layout(ID, ColumnLayout("note", "text", travels=False)), layout(ID)) == []


def test_differing_column_types_are_reported() -> None:
    assert finding_keys(layout(ID, CODE), layout(ID, ColumnLayout("code", "text"))) == [
        ("schema_column_differs", False)
    ]
    assert finding_keys(layout(ID, ColumnLayout("code", "text")), layout(ID, CODE)) == [("schema_column_differs", True)]


@pytest.mark.parametrize(
    ("narrow", "wide", "fits"),
    [
        ("integer", "bigint", True),
        ("bigint", "integer", False),
        ("bigint", "numeric", True),
        ("bigint", "numeric(4,0)", False),
        ("character varying(20)", "character varying(30)", True),
        ("character varying(30)", "character varying(20)", False),
        ("character varying(20)", "character varying", True),
        ("character varying", "character varying(20)", False),
        ("character varying(20)", "text", True),
        ("numeric(4,2)", "numeric", True),
        ("numeric(4,2)", "numeric(6,3)", False),
        ("text", "bytea", False),
        ("real", "double precision", True),
        ("integer", "text", False),
    ],
)
def test_wider_column_type_is_compatible_with_values_of_a_narrower_type(narrow: str, wide: str, fits: bool) -> None:
    assert type_fits_into(narrow, wide) is fits


def test_column_computed_on_only_one_gateway_is_reported() -> None:
    computed = ColumnLayout("code", "character varying(20)", travels=False, filled=True, generated=True)
    assert finding_keys(layout(ID, CODE), layout(ID, computed)) == [("schema_column_differs", True)]
    assert finding_keys(layout(ID, computed), layout(ID, computed)) == []


def test_column_required_only_on_the_passive_gateway_is_reported() -> None:
    required = ColumnLayout("code", "character varying(20)", required=True)
    assert finding_keys(layout(ID, CODE), layout(ID, required)) == [("schema_column_required", False)]
    assert finding_keys(layout(ID, required), layout(ID, CODE)) == []


def test_differing_keys_are_reported() -> None:
    assert finding_keys(layout(ID, CODE), layout(ID, CODE, key=("code",))) == [("schema_key_differs", True)]
    assert finding_keys(layout(ID, CODE), layout(ID, CODE, key=())) == [("schema_key_differs", True)]
    assert finding_keys(layout(ID, CODE, key=()), layout(ID, CODE)) == []


def test_constraints_only_on_the_passive_gateway_are_reported() -> None:
    unique = ("UNIQUE btree (code)",)
    assert finding_keys(layout(ID, CODE), layout(ID, CODE, constraints=unique)) == [("schema_constraint_more", False)]
    assert finding_keys(layout(ID, CODE, constraints=unique), layout(ID, CODE)) == []


def test_constraint_that_was_restored_from_a_dump_is_the_same() -> None:
    original = layout(ID, constraints=("CHECK ((((id >= 1) AND (id <= 9)) AND (id <> 5)))",))
    restored = layout(ID, constraints=("CHECK (((id >= 1) AND (id <= 9) AND (id <> 5)))",))
    assert finding_keys(original, restored) == finding_keys(restored, original) == []


def test_table_layout_digest_covers_only_properties_that_must_match_on_both_gateways() -> None:
    plain = layout(ID, CODE)
    assert (
        plain.digest()
        == layout(CODE, ID).digest()
        == layout(ID, CODE, ColumnLayout("x", "text", travels=False)).digest()
    )
    assert plain.digest() != layout(ID).digest()
    assert plain.digest() != layout(ID, CODE, key=("code",)).digest()


def test_layout_survives_a_json_round_trip() -> None:
    table = layout(ID, CODE, constraints=("CHECK ((id > 0))",))
    assert Layout.from_dict(json.loads(json.dumps(table.to_dict()))) == table


_JUNK = st.none() | st.booleans() | st.integers() | st.text() | st.lists(st.text() | st.none())


@pytest.mark.slow
@given(
    st.dictionaries(
        st.sampled_from(["name", "columns", "key", "constraints"]),
        _JUNK
        | st.lists(
            st.dictionaries(st.sampled_from(["name", "type", "travels", "required", "filled", "generated"]), _JUNK)
        ),
    )
)
def test_malformed_table_layouts_are_refused_or_parsed_without_a_crash(changes: dict[str, Any]) -> None:
    try:
        table = Layout.from_dict({**layout(ID, CODE).to_dict(), **changes})
    except ValueError:
        return
    table.digest()
    compare_layouts({table.name: table}, {table.name: layout(ID)}, "gw-a", "gw-b")


def test_word_that_only_one_version_quotes_is_no_difference() -> None:
    plain, quoted = (layout(ID, constraints=(f"CHECK (({name} > 0))",)) for name in ("json", '"json"'))
    assert finding_keys(plain, quoted) == finding_keys(quoted, plain) == []


def test_each_column_differs_that_either_role_objects_to() -> None:
    note = ColumnLayout("note", "text", travels=False)
    one = layout(ID, CODE, ColumnLayout("price", "integer"), note)
    other = layout(ID, replace(CODE, required=True), replace(note, type="integer"))
    assert list_differing_columns(one, other) == list_differing_columns(other, one) == ["code", "price"]
