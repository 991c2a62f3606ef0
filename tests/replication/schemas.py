"""Schemas and writes made from a seed: odd names, types, keys, indexes, partitions, inheritance and scopes."""

import itertools
from dataclasses import dataclass, field
from random import Random

from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

#: Many of these names could collide with aliases in the cluster's queries.
NAMES = (
    "id",
    "t",
    "n",
    "k",
    "o",
    "c0",
    "c1",
    "ours",
    "theirs",
    "known",
    "here",
    "part",
    "digest",
    "nth",
    "key",
    "row",
    "kept_id",
    "given",
    "select",
    "Full Name",
    "Zimmer-Nr.",
    "Größe",
    "100%s",
    "{key}",
    'a"b',
    "it's",
    "a\\b",
    "$$",
    "x" * 63,
)
#: SQL that is run as the superuser. The app's search path includes the schemas of extensions and functions.
EXTENSIONS = """
CREATE SCHEMA ext; GRANT USAGE ON SCHEMA ext TO hsmx;
CREATE EXTENSION ltree SCHEMA ext; CREATE EXTENSION citext; ALTER ROLE hsmx SET search_path = public, ext;
"""
TYPES = """
CREATE SCHEMA "Front Desk";
CREATE TYPE mood AS ENUM ('good', 'so so', 'bad'); CREATE DOMAIN known_mood AS mood;
CREATE TYPE pair AS (a int, b text); CREATE TYPE noted AS (a int, b json);
CREATE FUNCTION inner_one(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)';
CREATE FUNCTION outer_one(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN inner_one($1); END';
CREATE FUNCTION fine(text) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN inner_one($1) <> ''''; END';
CREATE DOMAIN code AS text CHECK (fine(VALUE));
"""
#: By type: SQL that makes another value of each number ``#``.
DISTINCT = {
    "integer": "#",
    "text": r"E'a\t\\''ü,{' || #",
    "char(8)": "#::text",
    "varchar(9)": "'v' || #",
    "uuid": "md5(#::text)",
    "ltree": "'top.n' || #",
    "citext": "'Mixed' || #",
    "numeric(9, 2)": "# / 4.0",
    "date": "date '2026-01-01' + #",
    "timestamptz": "to_timestamp(# * 90000.5)",
    "inet": "inet '10.0.0.0' + #",
    "bytea": "int4send(#)",
    "int[]": "ARRAY[#, NULL]",
    "pair": "ROW(#, NULL)",
    "code": "'c' || #",
    "float8": "# / 7.0",
    "bit(16)": "#",
    "interval": "make_interval(days => -#, hours => 3)",
    "jsonb": "jsonb_build_array(#)",
    "int4range": "int4range(#, # + 2)",
}
FEW = {"boolean": "mod(#, 2) = 0", "known_mood": "(enum_range(NULL::mood))[mod(#, 3) + 1]"}
OTHER = {
    "json": """'{"a":  ' || # || '}'""",
    "json[]": "ARRAY[to_json(#)]",
    "point": "point(#, 0.1)",
    "money": "#",
    "noted": "ROW(#, '1')",
    "regclass": "'pair'",
    "regtype[]": "'{mood}'",
    "mood[]": "'{good,bad}'",
    "varchar": "(SELECT string_agg(md5(i::text || #), '') FROM generate_series(1, 300) AS i)",  # stored out of line
}
#: Session defaults with which two servers format and parse values differently.
SETTINGS = (
    "DateStyle = 'SQL, DMY'",
    "TimeZone = 'Asia/Kolkata'",
    "IntervalStyle = sql_standard",
    "extra_float_digits = -3",
    "bytea_output = escape",
    "default_transaction_isolation = serializable",
)


def quoted(*names: str) -> str:
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def value(kind: str, number: int) -> str:
    return f"({(DISTINCT | FEW | OTHER)[kind].replace('#', str(number))})::{kind}"


@dataclass
class Table:
    """A generated table. Its column ``tag`` identifies each row for the test.

    :param columns: the types of those that the app writes, by quoted name; ``key``: those that identify a row.
    :param shared: SQL for the shared values of a row; ``swapped``: the same on the other gateway.
    """

    scope: TableScope
    sql: str
    columns: dict[str, str]
    key: list[str]
    shared: str
    swapped: str
    targets: list[str] = field(default_factory=list)

    @property
    def name(self) -> str:
        return quoted(self.scope.schema, self.scope.table)


class Schema:
    """A generated set of tables, and statements that write to them."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self._numbers = itertools.count(1)
        self.tables = [self._table(name, place) for place, name in enumerate(self.random.sample(NAMES, 4))]
        self.scope = Scope(tuple(table.scope for table in self.tables))
        self.sql = TYPES + "".join(table.sql for table in self.tables)

    def _sometimes(self, chance: float = 0.3) -> bool:
        return self.random.random() < chance

    def _table(self, table: str, place: int) -> Table:
        random = self.random
        schema = random.choice(("public", "Front Desk"))
        names = random.sample(NAMES, 12)
        name = quoted(schema, table)
        shape = random.choice(("plain", "plain", "partitioned", "inherited"))
        identity = random.choice(("primary", "primary", "full", "unique", "deferrable", "none"))
        keyed = identity in ("primary", "full", "unique")
        key = {names.pop(): random.choice([*DISTINCT, *FEW]) for _ in range(random.randrange(3))}
        key[names.pop()] = random.choice(list(DISTINCT))
        filtered = identity != "none" and self._sometimes()
        key |= {"kind": "boolean"} if filtered else {}
        key |= {"tag": "integer"} if shape == "partitioned" else {}
        columns = {names.pop(): random.choice([*DISTINCT, *FEW, *OTHER, *OTHER]) for _ in range(3)}
        columns |= {**key, "tag": "integer", "label": "varchar(9)"}
        mirrored = ((names.pop(), names.pop()),) if keyed and self._sometimes(0.2) else ()
        columns |= {each: "inet" for pair in mirrored for each in pair}
        parts = [f"{quoted(each)} {kind}{' NOT NULL' * (each in key)}" for each, kind in columns.items()]
        shared = list(columns)
        if self._sometimes():
            shared.append(names.pop())
            parts.append(f"{quoted(shared[-1])} {'serial' if shape != 'plain' else 'int GENERATED ALWAYS AS IDENTITY'}")
        if keyed and self._sometimes():
            parts.append(f"{quoted(names.pop())} text GENERATED ALWAYS AS (outer_one(label)) STORED")
        local = ("mine",) if keyed and self._sometimes() else ()
        parts += ["mine text"] * len(local) + ["CHECK (outer_one(label) <> E'\\n')"] * self._sometimes()
        random.shuffle(parts)
        listed = ", ".join(map(quoted, key))
        constraint = {
            "unique": f"UNIQUE ({listed})",
            "deferrable": f"PRIMARY KEY ({listed}) DEFERRABLE",
            "none": "CHECK (true)",
        }.get(identity, f"PRIMARY KEY ({listed})")
        sql = f"CREATE TABLE {name} (gone int, {', '.join(parts)}, {constraint})"
        targets = [name]
        leaf = name
        if shape == "partitioned":
            leaf = f"odd{place}"
            sql += f""" PARTITION BY HASH (tag);
                CREATE TABLE {leaf} PARTITION OF {name} FOR VALUES WITH (MODULUS 2, REMAINDER 1);
                CREATE TABLE even{place} PARTITION OF {name} FOR VALUES WITH (MODULUS 2, REMAINDER 0)
                    PARTITION BY RANGE (tag);
                CREATE TABLE rest{place} PARTITION OF even{place} DEFAULT"""
        elif shape == "inherited":
            targets.append(f"heir{place}")
            sql += f"; CREATE TABLE heir{place} (more int DEFAULT 5, {constraint}) INHERITS ({name})"
        sql += f"; ALTER TABLE {name} DROP gone;" + f"ALTER TABLE {name} REPLICA IDENTITY FULL;" * (identity == "full")
        if unique := random.choice(("", "(label)", "(upper(label))", "(outer_one(label))", "(label) WHERE tag > 0")):
            sql += f"CREATE UNIQUE INDEX ON {leaf} {unique};"
        sql += f"ALTER TABLE {name} ENABLE ROW LEVEL SECURITY;" * self._sometimes()
        scope = TableScope(
            schema,
            table,
            "bulk" if not filtered and self._sometimes(0.15) else "shared",
            "kind" * filtered,
            tuple(shared) if local else (),
            mirrored,
            tuple(key) if identity != "none" else (),
            local=local,
        )
        return Table(
            scope,
            sql,
            {quoted(each): kind for each, kind in columns.items()},
            [*map(quoted, key), '"tag"'],
            ", ".join(map(quoted, shared)),
            ", ".join(quoted(scope.swapped(each)) for each in shared),
            targets,
        )

    def insert(self, table: Table) -> str:
        number = next(self._numbers)
        values = (
            "NULL" if name not in table.key and self._sometimes(0.2) else value(kind, number)
            for name, kind in table.columns.items()
        )
        target = self.random.choice(table.targets)
        return f"INSERT INTO {target} ({', '.join(table.columns)}) VALUES ({', '.join(values)})"

    def write(self, table: Table, tags: list[int]) -> str:
        """Return a statement that changes some of these shared rows, or adds one."""
        kind = self.random.choice(("insert", "update", "update", "key", "swap", "delete"))
        if kind == "insert" or len(tags) < 2:
            return self.insert(table)
        first, other = self.random.sample(tags, 2)
        if kind == "delete":
            return f"TRUNCATE {table.name}" if self._sometimes(0.1) else f"DELETE FROM {table.name} WHERE tag = {first}"
        if kind == "swap":  # unique values pass from row to row
            return f"""CREATE TEMP TABLE was AS SELECT tag, label FROM {table.name} WHERE tag IN ({first}, {other});
                UPDATE {table.name} SET label = NULL WHERE tag IN ({first}, {other});
                UPDATE {table.name} AS it SET label = was.label FROM was WHERE it.tag + was.tag = {first + other};
                DROP TABLE was"""
        number = next(self._numbers)
        rest = [name for name in table.columns if name not in table.key]
        names = sorted(set(table.key) - {'"kind"'}) if kind == "key" else self.random.sample(rest, 2)
        changes = ", ".join(f"{name} = {value(table.columns[name], number)}" for name in names)
        return f"UPDATE {table.name} SET {changes} WHERE tag = {first}"
