"""Which texts of PostgreSQL count as one definition. ``tests/replication/test_definitions.py`` has real round trips."""

import pytest

from flask_hsmx_cluster.replication.scope.expressions import normalize_expressions, unquote_keywords


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("(((a OR b) OR c) OR d)", "(a OR b OR c OR d)"),
        ("((\"it's\" AND (b = ')')) AND c)", "(\"it's\" AND (b = ')') AND c)"),
        ("(ARRAY[f(a, b), c[1]])::text[]", "ARRAY[(f(a, b))::text, (c[1])::text]"),
        ("(ARRAY[(1)::numeric(5,2)])::real[]", "ARRAY[((1)::numeric(5,2))::real]"),
        ("SELECT 'a'::public.\"Mood\"", 'SELECT \'a\'::public."Mood" AS "Mood"'),
        ("SELECT NULL::time without time zone", 'SELECT NULL::time without time zone AS "time"'),
    ],
)
def test_forms_of_one_definition_are_equal(first: str, second: str) -> None:
    assert normalize_expressions(first) == normalize_expressions(second)


@pytest.mark.parametrize(
    "text",
    [
        "((a OR b) AND c)",
        "((a AND b) OR c)",
        "((NOT (a AND b)) AND c)",
        "(f((a AND b)) AND c)",
        "(((a AND b) IS NULL) AND c)",
        "'it''s ((a AND b) AND c)'",
        '"((a AND b) AND c)"',
        "AS $function$ RETURN ((a AND b) AND c); -- $$ ARRAY[(a)::text] $function$",
        "ARRAY[(a)::text, (b)::name]",
        "ARRAY[(a)::text, b]",
        "ARRAY[f(a)::text]",
        "ARRAY[]::text[]",
        "SELECT 'a'::text AS kind, 'b'::text AS \"timestamp\"",
        ") AND ] ((a AND 'cut off…",
    ],
)
def test_text_whose_form_has_a_meaning_is_kept(text: str) -> None:
    assert normalize_expressions(text) == text


@pytest.mark.slow
def test_deep_nesting_is_flattened() -> None:
    depth = 50_000
    assert normalize_expressions("(" * depth + "a" + " OR b)" * depth) == "(a" + " OR b" * depth + ")"


def test_only_the_quotes_of_a_keyword_are_dropped() -> None:
    assert unquote_keywords('CHECK (("json" <> t."system_user"))') == "CHECK ((json <> t.system_user))"
    kept = """"Json" "a b" "a""b" '"json"' $function$ "json" $function$"""
    assert unquote_keywords(kept) == kept
