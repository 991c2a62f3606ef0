"""What is shared: rules, declarations, what is refused, and the form that travels."""

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from sqlalchemy import (
    JSON,
    Column,
    Computed,
    Double,
    Float,
    ForeignKey,
    ForeignKeyConstraint,
    Identity,
    Index,
    Integer,
    MetaData,
    Numeric,
    Sequence,
    String,
    Table,
    Text,
    UniqueConstraint,
    Uuid,
    select,
)
from sqlalchemy.schema import CreateView

from flask_hsmx_cluster.errors import ConfigError
from flask_hsmx_cluster.replication.scope import rules, scope
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.replication.scope.rules import Local, Shared
from flask_hsmx_cluster.replication.scope.scope import (
    Scope,
    TableScope,
    build_mirror_trigger_sql,
    parse_condition_columns,
)

ROWS = "scope = 'shared'"


def id_column() -> Column[Any]:
    return Column("id", Integer, primary_key=True)


def build_metadata(*columns: Any, **info: Any) -> MetaData:
    metadata = MetaData()
    Table("t", metadata, *columns, info={"cluster": info["cluster"]} if info else {})
    return metadata


def read_one(*columns: Any, **info: Any) -> TableScope:
    return read_sharing_declarations(build_metadata(*columns, **info)).scope.tables[0]


def refused(metadata: MetaData, **options: Any) -> str:
    with pytest.raises(ConfigError) as caught:
        read_sharing_declarations(metadata, **options)
    assert caught.value.remedy
    return caught.value.message


# ---- the rules ----


@pytest.mark.parametrize(
    ("table", "kind"),
    [
        ("language", "local"),
        ("licence", "local"),
        ("license", "local"),
        ("performance", "local"),
        ("certificate", "local"),
        ("ssl_certificates", "local"),
        ("firewall_rule", "local"),
        ("Firewall", "local"),
        ("backup", "local"),
        ("backup_settings", "local"),
        ("alembic_version", "local"),
        ("wan_address", "local"),
        ("virtual_ip", "shared"),
        ("ip_alias", "shared"),
        ("pppoe_connection", "shared"),
        ("voucher", "shared"),
        ("portal_language_text", "shared"),
        ("guest", "shared"),
    ],
)
def test_default_rules_match_the_manual(table: str, kind: str) -> None:
    metadata = MetaData()
    Table(table, metadata, id_column())
    (table_scope,) = read_sharing_declarations(metadata).scope.tables
    assert table_scope.kind == kind
    assert table_scope.why.startswith("rule: ") or table_scope.why == rules.NOT_DECLARED


def test_rows_with_wan_interface_addresses_are_not_replicated() -> None:
    metadata = MetaData()
    Table("interface", metadata, Column("kind", String(8), primary_key=True), id_column())
    (table_scope,) = read_sharing_declarations(metadata).scope.tables
    assert (table_scope.kind, table_scope.rows, table_scope.key) == ("shared", "kind <> 'wan'", ("kind", "id"))


def test_lan_interfaces_can_be_configured_as_local() -> None:
    metadata = MetaData()
    Table("interface", metadata, Column("kind", String(8), primary_key=True), id_column())
    for table in ("lan_address", "wan_address", "voucher", "firewall_rule"):
        Table(table, metadata, id_column())
    by_table = {
        item.table: item for item in read_sharing_declarations(metadata, rules=rules.rules_where("lan")).scope.tables
    }
    assert by_table["interface"].rows == "kind <> 'lan'"
    assert "LAN" in by_table["interface"].why
    assert {name: item.kind for name, item in by_table.items() if name != "interface"} == {
        "lan_address": "local",
        "wan_address": "shared",
        "voucher": "shared",
        "firewall_rule": "local",
    }


# ---- declarations ----


def test_explicit_table_declaration_overrides_the_default_sharing_rules() -> None:
    metadata = MetaData()
    Table("language", metadata, id_column(), info={"cluster": "shared"})
    Table("voucher", metadata, id_column(), info={"cluster": Local("each desk sells its own")})
    by_table = {item.table: (item.kind, item.why) for item in read_sharing_declarations(metadata).scope.tables}
    assert by_table == {"language": ("shared", "declared"), "voucher": ("local", "declared: each desk sells its own")}


@pytest.mark.parametrize(
    ("word", "kind"),
    [("shared", "shared"), ("bulk", "bulk"), ("local", "local"), (Shared(bulk=True), "bulk"), (Local(), "local")],
)
def test_table_declarations_can_be_given_as_keywords_or_as_objects(word: object, kind: str) -> None:
    assert read_one(id_column(), cluster=word).kind == kind
    named = read_sharing_declarations(None, {"radacct": word}).scope.tables[0]  # type: ignore[dict-item]
    assert (named.schema, named.table, named.kind, named.why) == ("public", "radacct", kind, "declared")


def test_tables_without_models_can_be_declared() -> None:
    declared = read_sharing_declarations(MetaData(), {"log.entry": Shared(rows=ROWS, key=("scope", "id"))}).scope.find(
        "log", "entry"
    )
    assert declared is not None
    assert declared.rows == ROWS
    for wrong in (Shared(local=("a",)), Shared(mirrored=(("a", "b"),)), Shared(rows=ROWS), "yes", None, 7):
        assert "log.entry" in refused(MetaData(), declarations={"log.entry": wrong})


def test_duplicate_declaration_is_refused() -> None:
    assert "public.t" in refused(build_metadata(id_column(), cluster="shared"), declarations={"t": "shared"})
    assert "twice" in refused(MetaData(), declarations={"t": "shared", "public.t": "local"})
    assert "7" in refused(MetaData(), declarations={7: "shared"})


def test_local_columns_are_left_out_of_the_scope() -> None:
    columns = [
        id_column(),
        Column("name", String),
        Column("seen", Integer, info={"cluster": "local"}),
        Column("place", String),
        Column("twice", Integer, Computed("id * 2")),
    ]
    assert read_one(*columns, cluster=Shared(local=("place",))).columns == ("id", "name")
    assert read_one(id_column(), Column("name", String, info={"cluster": "shared"})).columns == ()


def test_only_standalone_sequences_are_listed_in_the_scope() -> None:
    table_scope = read_one(Column("id", Integer, Sequence("numbers", schema="log"), primary_key=True))
    assert table_scope.sequences == ("log.numbers",)
    assert read_one(Column("id", Integer, Identity(), primary_key=True)).sequences == ()


# ---- what is refused ----


def scope_column() -> Column[Any]:
    return Column("scope", String(6), primary_key=True)


@pytest.mark.parametrize(
    ("columns", "declared", "fragments"),
    [
        ([id_column(), Column("scope", String)], Shared(rows=ROWS), ["rows", "'scope'", "not in the table's key"]),
        (
            [id_column(), Column("scope", String), UniqueConstraint("scope", "id")],
            Shared(rows=ROWS, key=("scope", "id")),
            ["key", "'scope'", "nullable"],
        ),
        (
            [id_column(), Column("scope", String, nullable=False), UniqueConstraint("scope", "id")],
            Shared(rows=ROWS, key=("scope", "id")),
            ["rows", "(id)", "each gateway generates"],
        ),
        (
            [id_column(), Column("scope", String, nullable=False)],
            Shared(rows=ROWS, key=("scope", "id")),
            ["key", "unique constraint"],
        ),
        (
            [id_column(), Column("a", String, nullable=False), UniqueConstraint("a", deferrable=True)],
            Shared(key=("a",)),
            ["key", "unique constraint"],
        ),
        (
            [
                id_column(),
                Column("a", String, nullable=False),
                Index("i", "a", unique=True, postgresql_where="a > 'b'"),
            ],
            Shared(key=("a",)),
            ["key", "unique constraint"],
        ),
        ([id_column()], Shared(rows="id > 5", bulk=True), ["rows", "bulk"]),
        ([id_column()], Shared(rows="missing = 1"), ["rows", "'missing'"]),
        ([id_column()], Shared(rows="id = f(1)"), ["rows", "function"]),
        ([id_column()], Shared(rows="1 = 1"), ["rows", "no column"]),
        ([id_column()], Shared(local=("id",)), ["local", "'id'", "in the table's key"]),
        ([id_column()], Shared(local=("missing",)), ["local", "'missing'"]),
        ([id_column()], Shared(key=("missing",)), ["key", "'missing'"]),
        ([id_column()], Shared(local="id"), ["local", "tuple"]),  # type: ignore[arg-type]
        ([id_column()], Shared(mirrored=("a", "b")), ["mirrored", "pairs"]),  # type: ignore[arg-type]
        ([id_column()], "yes", ["'yes'"]),
        ([id_column()], {"rows": ROWS}, ["not a valid declaration"]),
        ([id_column(), Column("a", Integer, info={"cluster": "yes"})], "shared", ["t.a", "'yes'"]),
        ([id_column(), Column("a", Integer, info={"cluster": "shared"})], "local", ["t.a", "local"]),
        (
            [id_column(), Column("a", Integer, nullable=False)],
            Shared(local=("a",)),
            ["a:", "no default in the database"],
        ),
        ([id_column(), Column("a", Integer, server_default="1", unique=True)], Shared(local=("a",)), ["a:", "unique"]),
        (
            [id_column(), Column("a", Integer), Column("b", String(9))],
            Shared(mirrored=(("a", "b"),)),
            ["mirrored", "INTEGER", "VARCHAR(9)"],
        ),
        (
            [id_column(), Column("a", Integer), Column("b", Integer, nullable=False)],
            Shared(mirrored=(("a", "b"),)),
            ["mirrored", "nullable"],
        ),
        (
            [id_column(), Column("a", Text), Column("b", Text)],
            Shared(mirrored=(("a", "b"),)),
            ["mirrored", "long values"],
        ),
        (
            [id_column(), Column("a", JSON), Column("b", JSON)],
            Shared(mirrored=(("a", "b"),)),
            ["mirrored", "long values"],
        ),
        (
            [id_column(), Column("a", Integer, unique=True), Column("b", Integer)],
            Shared(mirrored=(("a", "b"),)),
            ["mirrored", "(a)", "swapped"],
        ),
        (
            [id_column(), Column("a", Integer), Column("b", Integer, Computed("id"))],
            Shared(mirrored=(("a", "b"),)),
            ["mirrored", "is computed"],
        ),
        ([id_column(), Column("a", Integer)], Shared(mirrored=(("a", "a"),)), ["mirrored", "twice"]),
        ([id_column(), Column("a", Integer)], Shared(mirrored=(("a", "id"),)), ["mirrored"]),
        (
            [id_column(), Column("two\nlines", Integer), Column("a", Integer)],
            Shared(local=("a",)),
            ["columns", "printable"],
        ),
    ],
)
def test_declarations_that_would_break_replication_are_refused(
    columns: list[Any], declared: object, fragments: list[str]
) -> None:
    message = refused(build_metadata(*columns, cluster=declared))
    assert "public.t" in message
    for word in fragments:
        assert word in message


def test_valid_declarations_are_accepted() -> None:
    assert read_one(scope_column(), id_column(), cluster=Shared(rows=ROWS)).rows
    table_scope = read_one(
        Column("id", Uuid, primary_key=True),
        Column("scope", String, nullable=False),
        UniqueConstraint("scope", "id"),
        cluster=Shared(rows=ROWS, key=("scope", "id")),
    )
    assert table_scope.key == ("scope", "id")
    table_scope = read_one(
        id_column(),
        Column("a", String(45), unique=True),
        Column("b", String(45), unique=True),
        Column("c", Integer),
        cluster=Shared(mirrored=(("a", "b"),), local=("c",)),
    )
    assert (table_scope.columns, table_scope.mirrored) == (("id", "a", "b"), (("a", "b"),))


def two_tables(child: object, parent: object, *more: Any, key: tuple[Any, ...] = ()) -> MetaData:
    metadata = MetaData()
    Table("parent", metadata, *(key or (id_column(),)), info={"cluster": parent})
    Table("child", metadata, id_column(), *more, info={"cluster": child})
    return metadata


def reference() -> Column[Any]:
    return Column("parent_id", ForeignKey("parent.id"))


def test_reference_from_a_shared_table_to_a_local_one_is_refused() -> None:
    message = refused(two_tables("shared", "local", reference()))
    assert "public.child" in message
    assert "parent_id" in message
    assert "public.parent" in message
    assert read_sharing_declarations(two_tables(Shared(local=("parent_id",)), "local", reference())).warnings == ()
    assert read_sharing_declarations(two_tables("shared", "shared", reference())).warnings == ()


@pytest.mark.parametrize(
    ("child", "parent", "key"),
    [
        ("local", "shared", "reference_from_local"),
        ("shared", "bulk", "reference_to_bulk"),
    ],
)
def test_risky_foreign_keys_get_a_warning(child: str, parent: str, key: str) -> None:
    (warning,) = read_sharing_declarations(two_tables(child, parent, reference())).warnings
    assert (warning.key, warning.blocking, warning.field) == (key, False, "public.child.parent_id")


def test_foreign_key_to_a_table_with_a_row_filter_is_validated() -> None:
    def both(child: object) -> MetaData:
        metadata = MetaData()
        Table("parent", metadata, scope_column(), id_column(), info={"cluster": Shared(rows=ROWS)})
        Table(
            "child",
            metadata,
            scope_column(),
            id_column(),
            Column("parent", Integer),
            ForeignKeyConstraint(["scope", "parent"], ["parent.scope", "parent.id"]),
            info={"cluster": child},
        )
        return metadata

    (warning,) = read_sharing_declarations(both("shared")).warnings
    assert warning.key == "reference_to_rows"
    assert ROWS in warning.text
    assert read_sharing_declarations(both(Shared(rows=ROWS))).warnings == ()


def test_a_unique_constraint_over_shared_and_local_rows_is_warned_about() -> None:
    metadata = build_metadata(
        scope_column(), id_column(), Column("address", String(45), unique=True), cluster=Shared(rows=ROWS)
    )
    (warning,) = read_sharing_declarations(metadata).warnings
    assert warning.key == "unique_rows"
    assert "address" in warning.text
    assert "scope" in warning.remedy


# ---- conditions ----


@pytest.mark.parametrize(
    ("condition", "columns"),
    [
        (ROWS, ("scope",)),
        ("NOT (Scope <> 'it''s') AND \"Kind\" IN (1, 2.5)", ("scope", "Kind")),
        ("a IS NOT NULL or b != false", ("a", "b")),
        ("a='x'AND b>=1", ("a", "b")),
    ],
)
def test_valid_row_filters_are_accepted(condition: str, columns: tuple[str, ...]) -> None:
    assert parse_condition_columns(condition) == columns


@pytest.mark.parametrize(
    "condition",
    [
        "a = 1; drop table t",
        "a = 1 -- b",
        "a /* b */ = 1",
        "a = f(1)",
        'a = "f" (1)',
        "a) or (true",
        "(a = 1",
        "a = E'\\''",
        "a = 'x",
        "a = e'x'",
        "date '2020-01-01' = a",
        "a in (select b from c)",
        "a::text = 'x'",
        "a || b = 'x'",
        "a = $1",
        "a = $$x$$",
        "a.b = 1",
        "a = 1b",
        "a = '\\'",
        "a = 'x' 'y'",
        'a = "',
        "a ~ 'x'",
        "a = 1\x00",
    ],
)
def test_row_filters_that_use_more_than_simple_comparisons_are_refused(condition: str) -> None:
    with pytest.raises(ValueError):
        parse_condition_columns(condition)


@given(st.text("ab()'\"; -*/\\$,=<>nNoOtTrR1.", max_size=30))
def test_row_filter_cannot_escape_its_parentheses(condition: str) -> None:
    try:
        parse_condition_columns(condition)
    except ValueError:
        return
    bare = ""
    inside = ""
    for character in condition:
        if inside:
            inside = "" if character == inside else inside
        elif character in "'\"":
            inside = character
        else:
            bare += character
    assert not inside
    assert not set(bare) & set(";\\*/-")
    depth = 0
    for character in bare:
        depth += {"(": 1, ")": -1}.get(character, 0)
        assert depth >= 0
    assert depth == 0


# ---- the form that travels ----

FULL = Scope(
    (
        TableScope("public", "voucher", "shared", key=("id",), sequences=("numbers",), why="declared"),
        TableScope(
            "public",
            "iface",
            "shared",
            rows=ROWS,
            key=("scope", "id"),
            columns=("scope", "id", "own", "peer"),
            mirrored=(("own", "peer"),),
            why="declared: own addresses",
        ),
        TableScope("log", "accounting", "bulk", key=("session",)),
        TableScope("public", "licence", "local", why="rule: one machine"),
    )
)


def test_tables_with_unusual_names_or_without_a_primary_key_can_be_declared() -> None:
    metadata = MetaData()
    Table(
        "Order Details v1.2",
        metadata,
        Column("Stay No", Integer, primary_key=True, key="number"),
        Column('Zimmer-"Nr."', Integer, key="room"),
    )
    Table("guest_tag", metadata, Column("guest", Integer))
    declared = read_sharing_declarations(metadata, {"Order Details v1.2": Shared(local=('Zimmer-"Nr."',))})
    assert [(table_scope.name, table_scope.columns) for table_scope in declared.scope.shared()] == [
        ("public.Order Details v1.2", ("Stay No",)),
        ("public.guest_tag", ()),
    ]
    assert [(table_scope.key, table_scope.blocking) for table_scope in declared.warnings] == [("no_primary_key", False)]
    assert Scope.from_json(declared.scope.to_json()) == declared.scope


@pytest.mark.parametrize("kind", [Float, Double, Numeric])
def test_columns_of_numbers_can_be_mirrored(kind: Any) -> None:
    metadata = MetaData()
    Table("rate", metadata, id_column(), Column("a", kind), Column("b", kind))
    declared = read_sharing_declarations(metadata, {"rate": Shared(mirrored=(("a", "b"),))})
    assert [table.mirrored for table in declared.scope.shared()] == [(("a", "b"),)]


def test_a_view_needs_no_key() -> None:
    metadata = MetaData()
    CreateView(select(Table("voucher", metadata, id_column())), "sold", metadata=metadata)
    assert read_sharing_declarations(metadata).warnings == ()


def test_scope_survives_a_json_round_trip() -> None:
    assert Scope.from_json(FULL.to_json()) == FULL
    assert Scope.from_json(FULL.to_json().encode()) == FULL
    assert [item.table for item in FULL.shared()] == ["voucher", "iface", "accounting"]
    assert FULL.find("public", "accounting") is None


@pytest.mark.parametrize(
    "change",
    [
        {"schema": "pg_catalog"},
        {"schema": "hsmx_cluster"},
        {"schema": "information_schema"},
        {"schema": ""},
        {"schema": None},
        {"table": "x\0"},
        {"table": "x" * 64},
        {"table": "ü" * 32},
        {"table": "two\nlines"},
        {"local": [7]},
        {"table": ["x"]},
        {"kind": "all"},
        {"kind": ["shared"]},
        {"kind": None},
        {"rows": 7},
        {"rows": "id = pg_sleep(9)"},
        {"rows": "other = 1"},
        {"rows": "id = '" + "x" * 500 + "'"},
        {"why": "a\nb"},
        {"why": "x" * 501},
        {"why": None},
        {"columns": ["a", "a"]},
        {"columns": ["a"]},
        {"columns": "id"},
        {"columns": {"id": 1}},
        {"columns": [f"c{number}" for number in range(1601)]},
        {"key": [["id"]]},
        {"mirrored": ["id"]},
        {"mirrored": [["a"]]},
        {"mirrored": [["a", "b", "c"]]},
        {"mirrored": [["a", "id"]]},
        {"mirrored": [["a", "b"], ["b", "c"]]},
        {"mirrored": [["a", "a"]]},
        {"mirrored": [[{}, []]]},
        {"kind": "bulk", "rows": "id = 1"},
        {"kind": "local", "rows": "id = 1"},
        {"kind": "local", "columns": ["id"]},
        {"sequences": ["a."]},
        {"sequences": [7]},
        {"sequences": ["a\tb"]},
        {"unknown": 1},
    ],
)
def test_malformed_tables_are_refused(change: dict[str, object]) -> None:
    good = {"schema": "public", "table": "t", "kind": "shared", "key": ["id"]}
    assert Scope.from_json(json.dumps({"tables": [good]})).tables[0].key == ("id",)
    with pytest.raises(ConfigError) as caught:
        Scope.from_json(json.dumps({"tables": [{**good, **change}]}))
    assert caught.value.remedy
    assert len(caught.value.message) < 400


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "{",
        "null",
        "{}",
        '{"tables": 7}',
        '{"tables": [7]}',
        '{"tables": [{}]}',
        '{"tables": [], "more": 1}',
        "[" * 100_000,
        '{"tables": [' + "[" * 5000 + "]" * 5000 + "]}",
        b"\xff",
        b'{"tables": [{"schema": "\\ud800"}]}',
        '{"tables": [], "x": "' + " " * scope.MAX_JSON + '"}',
        json.dumps({"tables": [{"schema": "public", "table": "t", "kind": "local"}] * 2}),
    ],
)
def test_malformed_scope_json_is_refused(text: str | bytes) -> None:
    with pytest.raises(ConfigError):
        Scope.from_json(text)


def test_app_may_declare_no_more_tables_than_the_limit() -> None:
    declarations = {f"public.t{number}": Shared() for number in range(scope.MAX_TABLES + 1)}
    with pytest.raises(ConfigError, match="declares 2001 tables, and the limit is 2000"):
        read_sharing_declarations(None, declarations)


def test_scope_that_has_grown_beyond_the_limit_is_still_read() -> None:
    grown = Scope(tuple(TableScope("public", f"t{number}", "shared") for number in range(scope.MAX_TABLES + 1)))
    assert Scope.from_json(grown.to_json()) == grown


JSON_VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(max_size=8)
    | st.sampled_from(["public", "shared", "local", "bulk", "id", ROWS]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=2),
    max_leaves=8,
)
FIELDS = ("schema", "table", "kind", "rows", "columns", "mirrored", "key", "sequences", "why")


@pytest.mark.slow
@given(st.lists(st.dictionaries(st.sampled_from(FIELDS), JSON_VALUES), max_size=3))
def test_arbitrary_json_as_replication_scope_is_refused_or_parsed_without_a_crash(tables: list[dict[str, Any]]) -> None:
    base = {"schema": "public", "table": "t", "kind": "shared"}
    try:
        parsed = Scope.from_json(json.dumps({"tables": [{**base, **table} for table in tables]}))
    except ConfigError:
        return
    assert Scope.from_json(parsed.to_json()) == parsed
    for table in parsed.tables:
        for name in (table.schema, table.table, *table.key, *table.columns, *sum(table.mirrored, ())):
            assert name.replace("$", "_").isidentifier()
            assert len(name.encode()) <= 63
        assert not table.rows or set(parse_condition_columns(table.rows)) <= set(table.key)


# ---- mirrored ----


def test_values_of_mirrored_column_pairs_are_swapped_on_the_peer() -> None:
    iface = FULL.tables[1]
    row = {"scope": "shared", "id": 7, "own": "10.0.0.1", "peer": "10.0.0.2"}
    assert iface.swap_mirrored_columns(row) == {"scope": "shared", "id": 7, "own": "10.0.0.2", "peer": "10.0.0.1"}
    assert iface.swap_mirrored_columns(iface.swap_mirrored_columns(row)) == row


def test_mirror_trigger_fires_only_for_the_apply_worker() -> None:
    statements = build_mirror_trigger_sql(FULL)
    text = "\n".join(statements)
    assert 'SELECT NEW."peer", NEW."own" INTO NEW."own", NEW."peer"' in text
    assert 'ALTER TABLE "public"."iface" ENABLE REPLICA TRIGGER hsmx_cluster_mirror' in text
    assert "ENABLE ALWAYS" not in text
    assert "SECURITY DEFINER" not in text
    assert build_mirror_trigger_sql(Scope((replace(FULL.tables[1], mirrored=()),))) == ()
